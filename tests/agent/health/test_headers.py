"""The headers of checks at real agents: they reach their server, and nothing else."""

import gzip
import os
import shutil
import signal
import socket
import threading
from base64 import b64encode
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import BaseRequestHandler, ThreadingTCPServer

import pytest

from discoagent.cli import main as discoctl
from discoagent.client import Disco
from discoagent.model.check import Check
from tests.agent.harness import own_loopback, scratch_directory, start_agent
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

SECRET = "s3cret"
BASIC = b64encode(f"ann:{SECRET}".encode()).decode()
SERVICE_FILE = """
[[service]]
name = "file"
check = [{{ http = "{url}/file", interval = "100ms", header = {{ Authorization = "{value}" }} }}]
"""


@contextmanager
def running(server):
    with server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
            thread.join()


class Site(ExitStack):
    """An agent with a service file, and a server that repeats the `Authorization` that it gets."""

    def __init__(self):
        super().__init__()
        heard = self._heard = {}

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                value = heard[self.path[1:]] = self.headers["Authorization"]
                with suppress(ConnectionError):
                    self.wfile.write(f"HTTP/1.1 200 OK\r\n\r\n{value}".encode())

        port = self.enter_context(running(ThreadingHTTPServer(("127.0.0.1", 0), Handler)))
        self.url = f"http://127.0.0.1:{port}"
        self.directory = self.enter_context(scratch_directory())
        (self.directory / "agent.toml").write_text('log_level = "debug"\n')
        (self.directory / "services.d").mkdir()
        self.write_file(f"{SECRET}-file")

    def write_file(self, value):
        text = SERVICE_FILE.format(url=self.url, value=value)
        (self.directory / "services.d" / "file.toml").write_text(text)

    def start(self, **options):
        arguments = ["--config", str(self.directory / "agent.toml")]
        return self.enter_context(start_agent(self.directory, arguments=arguments, **options))

    def check(self, name, value):
        return Check.http(f"{self.url}/{name}", "100ms", header={"Authorization": value})

    def hears(self, expected):
        """Wait for new requests with these values, by path."""
        self._heard.clear()
        wait_until(lambda: self._heard.copy().items() >= expected.items())


def tap(address, target, copied):
    """Return a proxy for TCP that appends all bytes to `copied`, one item for each direction."""

    def pump(source, sink):
        copied.append(data := bytearray())
        with suppress(OSError):
            while part := source.recv(65_536):
                data += part
                sink.sendall(part)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    class Handler(BaseRequestHandler):
        def handle(self):
            with suppress(OSError), socket.create_connection(target()) as far:
                back = threading.Thread(target=pump, args=(far, self.request))
                back.start()
                pump(self.request, far)
                back.join()

    return ThreadingTCPServer((address, 0), Handler)


def command(agent, *words):
    assert not discoctl.main(["--socket", agent.socket, *map(str, words)], standalone_mode=False)


def test_secrets_reach_their_server_after_restarts_and_nothing_else(capsys):
    wire, host = [], own_loopback()
    with Site() as site:

        def target():
            return host, int(peer.bind.rpartition(":")[2])

        proxy = f"{host}:{site.enter_context(running(tap(host, target, wire)))}"
        peer = start_agent(site.directory, "b", bind=f"{host}:0", arguments=["--advertise", proxy])
        site.enter_context(peer)
        agents = [agent := site.start(bind=f"{host}:0", join=[proxy])]
        disco = site.enter_context(Disco(agent.socket, timeout=DEADLINE))
        far = site.enter_context(Disco(peer.socket, timeout=DEADLINE))
        door = site.enter_context(HttpDoor(agent.socket))

        disco.register("library", check=iter([site.check("library", f"{SECRET}-library")]))
        lifetimes = {"static": ["--static"], "ttl": ["--ttl", "1h"], "pid": ["--pid", os.getpid()]}
        for name, flags in lifetimes.items():
            check = f"{site.url}/{name},interval=100ms,header=Authorization:{SECRET}-{name}"
            command(agent, "register", name, *flags, "--check", check)
        with_user = site.url.replace("//", f"//ann:{SECRET}@")
        table = {"http": f"{site.url}/http", "header": {"Authorization": f"{SECRET}-http"}}
        checks = [{**table, "interval": "100ms"}, f"{with_user}/user,interval=100ms"]
        assert door.ask("/v1/instances/http/x", "PUT", {"ttl": "1h", "checks": checks}).status < 300
        body = {"Name": "consul", "Check": {"HTTP": f"{with_user}/consul", "Interval": "100ms"}}
        assert door.ask("/v1/agent/service/register", "PUT", body).status == 200
        expected = {name: f"{SECRET}-{name}" for name in ("file", "library", "http", *lifetimes)}
        expected |= dict.fromkeys(("user", "consul"), f"Basic {BASIC}")
        site.hears(expected)

        for number in (signal.SIGKILL, signal.SIGTERM):
            agent.stop(number)
            agents.append(agent := site.start(bind=agent.bind, join=[proxy]))
            site.hears(expected)
        wait_until(lambda: [it.state for it in far.list()] == ["passing"] * 7)

        bundle = site.directory / "bundle.tar.gz"
        command(agent, "bundle", bundle)
        for asked in (agent, peer):
            for words in (["list"], ["history"], *(["get", it.name] for it in far.list())):
                command(asked, *words, "-o", "json")
        paths = ["/ui", "/metrics", "/v1/instances", "/v1/instances/http/x", "/v1/history"]
        paths += ["/v1/agent/checks", "/v1/agent/services", "/v1/health/service/consul"]
        places = {path: repr(door.ask(path)) for path in paths}
        disco.close()
        peer.stop()
        places |= {
            "discoctl": capsys.readouterr(),
            "bundle": gzip.decompress(bundle.read_bytes()),
            "logs": [it.lines for it in (*agents, peer, door)],
            "peer": [it.read_bytes() for it in peer.state.iterdir() if it.is_file()],
            "wire": wire,
        }

    texts = {name: repr(it) for name, it in places.items()}
    assert [name for name, text in texts.items() if SECRET in text or BASIC in text] == []
    assert all("/static" in texts[name] for name in ("discoctl", "peer", "wire", "/v1/instances"))


@pytest.mark.parametrize("way", ["reload", "register", "update"])
def test_a_change_of_a_header_alone_takes_effect_and_lasts(way):
    with Site() as site:
        agent = site.start()
        name = "file" if way == "reload" else "shop"
        disco = site.enter_context(Disco(agent.socket, timeout=DEADLINE))
        disco.register("shop", static=True, hold=False, check=site.check("shop", "old"))
        wait_until(lambda: [it.state for it in disco.list(name)] == ["passing"])

        if way == "reload":
            site.write_file("new")
            assert [it["change"] for it in disco.reload()["services"]] == ["updated"]
            assert disco.reload()["services"] == []
            (site.directory / "services.d" / "file.toml").write_text(
                "broken"
            )  # so the store counts
        elif way == "register":
            disco.register("shop", static=True, hold=False, check=site.check("shop", "new"))
        else:
            disco.update("shop", check=site.check("shop", "new"))
        assert disco.get(name).state == "passing"
        site.hears({name: "new"})

        agent.stop(signal.SIGKILL)
        site.start()
        site.hears({name: "new"})


def test_the_library_registers_its_latest_headers_with_an_agent_without_state():
    with Site() as site:
        agent = site.start()
        disco = site.enter_context(Disco(agent.socket, timeout=DEADLINE))
        disco.register("one", check=site.check("one", "first"))
        disco.register("two", check=site.check("two", "old")).update(check=site.check("two", "new"))

        agent.stop(signal.SIGKILL)
        shutil.rmtree(agent.state)
        site.start()
        site.hears({"one": "first", "two": "new"})
        disco.close()


def test_the_library_does_not_undo_the_header_of_another_client():
    with Site() as site:
        agent = site.start()
        disco = site.enter_context(Disco(agent.socket, timeout=DEADLINE))
        shop = disco.register("shop", ttl="1h", check=site.check("shop", "old"))
        with agent.raw() as other:
            other.ask("update", id="shop", checks=[site.check("shop", "new").packed()])
        wait_until(lambda: disco.get("shop").state == "passing")
        shop.renew()  # now it has the latest row, which lacks the header

        agent.stop(signal.SIGKILL)
        site.start()
        wait_until(disco.list)
        shop.update(tag="registered-again")
        site.hears({"shop": "new"})
        disco.close()
