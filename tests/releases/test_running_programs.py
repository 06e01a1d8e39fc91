"""Running programs survive the replacement of their files.

They import nothing late, so most tests replace today's files with files that raise. Where a process
must read the new files, as when it starts another one, the test upgrades the last release instead.
"""

import asyncio
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import dns.edns
import dns.message
import dns.query
import pytest

from discoagent import Check, Disco
from discoagent.aio import AsyncDisco
from discoagent.doors.xds.messages import CLUSTERS, ENDPOINTS, LISTENERS
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.harness import own_loopback
from tests.doors.beside_consul.systems import own_network
from tests.doors.containers.mock_engine import MockEngine
from tests.doors.presence.presence_socket import connected
from tests.doors.programs import get
from tests.doors.tls_door import TlsDoor
from tests.doors.xds.ads import Ads
from tests.phoenix.sockets import OK
from tests.ports import free_port
from tests.processes import Running, command_line, isolated
from tests.releases.installation import BreakingInstallation, Installation, raising_package
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, WITHOUT_DOORS, Site
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.releases

STATIC = ["static"]
from_last_release = pytest.mark.parametrize("installed", ["upgraded"], indirect=True)


@pytest.fixture
def site():
    with Site(keyed=True) as site:
        yield site
        for title, lines in site.logs:  # shown if the test has failed
            print(f"--- log of {title}", *lines, sep="\n")


@pytest.fixture(scope="session")
def raising(tmp_path_factory):
    return raising_package(tmp_path_factory.mktemp("raising"))


@pytest.fixture
def installed(request, site, code_of, raising, monkeypatch):
    monkeypatch.setenv("PYTHONSAFEPATH", "1")  # or `python -m` would import from the clone
    if getattr(request, "param", "broken") == "broken":
        installation = BreakingInstallation(site.directory / "installed", raising)
        yield installation
        installation.check_untouched()
    else:
        yield Installation(site.directory / "installed", code_of(PREVIOUS))


@pytest.fixture
def host(site):
    """Today's agent, with an instance of `web`."""
    host = site.host("a").start(TODAY)
    host.ask("register", service="web", port=8080, lifetime=STATIC)
    return host


def start(site, code, argv):
    program = site.enter_context(Running(argv, code.environment, subprocess.PIPE))
    site.logs.append((f"process {program.process.pid}", program.lines))
    return program


def discoctl(site, code, host, *words):
    return start(site, code, [*code.command("discoctl"), "--socket", host.socket, *words])


def reload(site, host, files):
    for name, text in files.items():
        path = site.directory / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
    assert host.ask("reload")["problems"] == []


def restart_without_state(host):
    """Restart the agent so that its clients have to register again."""
    host.stop()
    shutil.rmtree(host.state)
    host.start(TODAY)


def use_exec_source(site, host, peer):
    reload(site, host, {"agent.d/join.toml": f'join = ["exec=echo {peer.bind}"]'})
    wait_until(lambda: all(len(it.ask("members")["members"]) == 2 for it in (host, peer)))
    assert [it["addresses"] for it in host.ask("status")["join"]] == [[peer.bind]]


def use_broadcasts(*clients):
    for sender, receiver in (clients, reversed(clients)):
        with receiver.listen("news", timeout=DEADLINE) as listener:
            sender.broadcast("news", "said", {"text": "hello"})
            assert next(listener).payload == {"text": "hello"}


def use_consul_files(site, host, disco):
    files = {
        "services.d/mail.json": '{"service": {"name": "mail", "port": 25}}',
        "services.d/cache.hcl": 'service {\n  name = "cache"\n  check { ttl = "30m" }\n}\n',
    }
    reload(site, host, files)
    assert len(disco.list("mail", "cache", all=True)) == 2


def use_grpc_check(site, disco):
    server = start(site, TODAY, [sys.executable, "-m", "tests.agent.health.grpc_server"])
    port = int(server.line(r"^ports (\d+)")[1])
    check = Check.grpc(f"127.0.0.1:{port}", interval="100ms", timeout="20s")
    disco.register("rpc", port=port, check=check, static=True, hold=False)
    assert disco.wait("rpc", timeout=DEADLINE)


def use_gateway(site, host, disco):
    key = site.directory / "wan.key"
    write_new(key, ClusterKey.new())
    addresses = {"east": f"{own_loopback()}:7802", "west": f"{own_loopback()}:7803"}

    def gateway(own, other):
        table = f"""[gateway]
            listen = "{addresses[own]}"
            key_file = "{key}"
            export = ["*"]
            remote = [{{ name = "{other}", addresses = ["{addresses[other]}"] }}]
        """
        return {"agent.d/gateway.toml": table}

    abroad = site.enter_context(Site())
    west = abroad.host("w").start(TODAY, "--set=datacenter=west")
    west.ask("register", service="db", port=5432, lifetime=STATIC)
    reload(abroad, west, gateway("west", "east"))
    reload(site, host, gateway("east", "west"))
    with Disco(west.socket, timeout=DEADLINE) as there:
        wait_until(lambda: all(it.datacenters()[-1].state == "reachable" for it in (disco, there)))
        assert there.resolve("mail", dc="east").port == 25
    assert [it.port for it in disco.list("db", dc="west")] == [5432]
    assert [it.port for it in disco.list("db", failover=True)] == [5432]
    with disco.watch("db", dc="west", timeout=DEADLINE) as events:
        assert next(events).instance.port == 5432


def test_an_agent(site, installed):
    site.flags += ["--set=datacenter=east", *WITHOUT_DOORS]
    host, peer = site.host("a").start(installed.code), site.host("b").start(TODAY)
    disco, at_peer = (site.enter_context(Disco(it.socket, timeout=DEADLINE)) for it in (host, peer))
    installed.upgrade()

    use_exec_source(site, host, peer)
    use_broadcasts(disco, at_peer)
    use_consul_files(site, host, disco)
    use_grpc_check(site, disco)
    use_gateway(site, host, disco)
    assert ("restart", "ok") in {(it.subject, it.state) for it in disco.examine()}
    with disco.listen("news", timeout=DEADLINE) as listener:  # the old agent stores it at its stop
        host.stop()
        host.start(TODAY).ask("broadcast", topic="news", event="restarted")
        assert next(listener).event == "restarted"


@pytest.mark.root
def test_an_agent_finds_a_peer_by_its_first_beacon(site, installed):
    """An agent on loopback refuses `beacon`, so this needs network namespaces."""

    def ip(*lines):
        subprocess.run(["ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)

    host, peer = site.host("a"), site.host("b")
    host.bind, peer.bind = "192.0.2.1:7800", "192.0.2.2:7800"
    with own_network():
        holder = start(site, TODAY, ["cat"]).process.pid  # identifies the outer namespace
        with own_network():
            ip(f"link add far type veth peer name near netns {holder}")
            ip("address add 192.0.2.2/24 dev far", "link set far up")
            peer.start(replace(TODAY, may_fork=False))  # a fork would be in the outer network
        ip("address add 192.0.2.1/24 dev near", "link set near up")
        host.start(installed.code, *WITHOUT_DOORS)
    installed.upgrade()

    for each in (host, peer):
        reload(site, each, {"agent.d/join.toml": 'join = ["beacon"]'})

    wait_until(lambda: len(host.ask("members")["members"]) == 2)
    assert any(it[2].startswith("beacon: sent") for it in host.ask("examine")["diagnoses"])


def children(pid, word):
    """Return the child processes whose command line contains the word."""
    found = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):  # the process has ended
            if int(stat.read_bytes().rpartition(b")")[2].split()[1]) == pid:
                found.append(int(stat.parent.name))
    return [it for it in found if word in command_line(it)]


@pytest.mark.parametrize("installed", ["upgraded", "broken"], indirect=True)
def test_the_first_exec_check_ends_with_a_killed_agent(site, installed):
    host = site.host("a").start(installed.code)
    pid = host.agent.process.pid
    assert not children(pid, "group_killer.py")
    installed.upgrade()

    def register_checked(service, *command):
        check = Check.exec(command, "100ms", "1m").packed()
        host.ask("register", service=service, port=80, checks=[check], lifetime=STATIC)

    register_checked("slow", "sleep", str(2 * DEADLINE))
    (command,) = wait_until(lambda: children(pid, "sleep"))
    register_checked("quick", "true")
    with Disco(host.socket) as disco:
        assert disco.wait("quick", timeout=DEADLINE)
    (killer,) = children(pid, "group_killer.py")
    host.stop(signal.SIGKILL)

    wait_until(lambda: not command_line(command) and not command_line(killer))


@from_last_release
def test_an_agent_restarts_its_doors(site, installed):
    doors = ("http", "dns", "xds")
    host = site.host("a").start(installed.code, *(f"--{it}=127.0.0.1:0" for it in doors))
    agent, ready = host.agent, "ready listen="
    wait_until(lambda: sum(ready in it for it in agent.lines) == len(doors))
    installed.upgrade()

    for door in doors:
        (old,), seen = children(agent.process.pid, f"doors.{door}"), len(agent.lines)
        os.kill(old, signal.SIGKILL)
        agent.line(ready, after=seen)
        (new,) = children(agent.process.pid, f"doors.{door}")
        assert f"doors.{door}.__main__" in installed.old(old) & installed.new(new)
    host.stop()


def test_the_http_door(site, installed, host):
    door = TlsDoor(
        host.socket, site.directory, {"write": True}, variables=installed.code.environment
    )
    site.enter_context(door)
    wait_until(lambda: door.ask("/v1/instances").status == 200)
    installed.upgrade()

    assert b"<script>" in door.ask("/ui").body
    assert b"# TYPE " in door.ask_tls("/metrics").body
    for method, path, body in (
        ("PUT", "/v1/instances/api/one", {"ttl": "1h", "port": 80, "checks": [{"ttl": "1h"}]}),
        ("PUT", "/v1/agent/service/register", {"Name": "mail", "Check": {"TTL": "1h"}}),
        ("POST", "/v1/broadcast", {"topic": "news", "event": "said"}),
        ("GET", "/v1/resolve/web?key=alice", None),
        ("GET", "/v1/catalog/datacenters", None),
    ):
        answer = door.ask(path, method, body)
        assert answer.status < 300, (path, answer)


def start_door(site, installed, host, name):
    """Return a running door, and its port."""
    flags = isolated("--socket", host.socket, "--listen", "127.0.0.1:0")
    door = start(site, installed.code, [*installed.code.command(f"discoagent-{name}"), *flags])
    return door, int(door.line(r"^ready listen=\S+:(\d+)$")[1])


def register(host, service, port):
    host.ask("register", service=service, port=port, address="10.0.0.1", lifetime=STATIC)


def assert_door_stops(door):
    door.signal(signal.SIGTERM)
    assert door.code() == 0


def test_the_dns_door(site, installed, host):
    door, port = start_door(site, installed, host, "dns")
    installed.upgrade()

    def ask(name, kind, exchange=dns.query.udp, options=None):
        query = dns.message.make_query(name, kind, options=options)
        response = exchange(query, "127.0.0.1", port=port, timeout=DEADLINE)
        return [str(it) for records in response.answer for it in records]

    register(host, "db", 5432)
    assert wait_until(lambda: ask("db.service.consul", "A")) == ["10.0.0.1"]
    assert " 8080 " in ask("web.service.consul", "SRV", dns.query.tcp)[0]
    assert ask("a.node.consul", "A")
    subnet = dns.edns.ECSOption("192.0.2.0", 24)
    assert wait_until(lambda: ask("db.service.consul", "A", options=[subnet])) == ["10.0.0.1"]
    assert ask("consul", "SOA")
    assert not ask("unknown.service.consul", "A")
    restart_without_state(host)
    register(host, "mail", 25)
    wait_until(lambda: ask("mail.service.consul", "A"))

    assert_door_stops(door)


def test_the_xds_door(site, installed, host):
    door, port = start_door(site, installed, host, "xds")
    with Ads(f"127.0.0.1:{port}") as early:
        early.ask(ENDPOINTS, "db")
        installed.upgrade()

        register(host, "db", 5432)
        early.until("db", {"10.0.0.1:5432": 1})
        with Ads(f"127.0.0.1:{port}") as late:
            assert list(late.ask(LISTENERS, "web").resources) == ["web"]
            assert sorted(late.ask(CLUSTERS).resources) == ["db", "web"]
            assert late.ask(ENDPOINTS, "unknown").endpoints("unknown") == {}
        restart_without_state(host)
        register(host, "db", 5433)
        early.until("db", {"10.0.0.1:5433": 1})

    assert_door_stops(door)


async def test_a_presence_app(site, installed, host):
    for name in ("uvicorn", "websockets"):
        pytest.importorskip(name, reason=f"missing: {name}")
    script = str(Path(__file__).with_name("presence_application.py"))
    server = start(site, installed.code, [sys.executable, script, host.socket])
    address = SimpleNamespace(port=int(server.line(r"^port (\d+)$")[1]))

    async with connected(address) as alice:
        await alice.beat()
        installed.upgrade()
        await alice.join("room", name="alice", away=False)

        async with connected(address) as bob:
            await bob.join("room", name="bob")
            await alice.sees("room", {"alice": [{"away": False}], "bob": [{}]})
            assert await bob.ask("room", "say", {"text": "hello"}) == OK
            assert await alice.message() == ("say", {"text": "hello"})
            await asyncio.to_thread(host.stop)
            await asyncio.to_thread(host.start, TODAY)
        await alice.sees("room", {"alice": [{"away": False}]})
        async with AsyncDisco(host.socket, timeout=DEADLINE) as disco:
            await disco.track("room", "carol", {})
            await alice.sees("room", {"alice": [{"away": False}], "carol": [{}]})


@pytest.mark.parametrize("flavour", ["blocking", "asyncio"])
def test_an_application(site, installed, host, flavour):
    script = str(Path(__file__).with_name("lazy_application.py"))
    program = start(site, installed.code, [sys.executable, script, host.socket, flavour])
    program.line("^started$")
    installed.upgrade()

    print(file=program.process.stdin, flush=True)
    program.line("^used$")
    restart_without_state(host)
    wait_until(lambda: "held/held-80@a" in host.names())
    print(file=program.process.stdin, flush=True)

    assert program.code() == 0


def test_discoctl_run_registers_again_and_drains(site, installed, host):
    words = ["run", "api", "--port=80", "--drain=10m", "--", "cat"]
    run = discoctl(site, installed.code, host, *words)
    wait_until(lambda: "api/api-80@a" in host.names())
    installed.upgrade()

    restart_without_state(host)
    with Disco(host.socket, timeout=DEADLINE) as disco:
        disco.wait("api", timeout=DEADLINE)
        run.signal(signal.SIGTERM)
        wait_until(lambda: disco.get("api-80").state == "draining")
    run.process.stdin.close()

    assert run.code() == 0
    assert host.names() == set()
    assert "cli.child" in installed.old(run.process.pid)


def has_socket(pid):
    with suppress(FileNotFoundError):  # a file was closed meanwhile
        return any(it.is_socket() for it in Path(f"/proc/{pid}/fd").iterdir())
    return False


@pytest.mark.parametrize(
    "command",
    ["watch web --count=0 -- cat", "render {template} - --once --wait-for-agent"],
    ids=["watch", "render"],
)
def test_a_command_that_waits_for_its_agent(site, installed, host, command):
    template = site.directory / "template"
    template.write_text('{{ service("web")[0].port }}')
    host.agent.signal(signal.SIGSTOP)
    program = discoctl(site, installed.code, host, *command.format(template=template).split())
    wait_until(lambda: has_socket(program.process.pid))
    installed.upgrade()

    host.agent.signal(signal.SIGCONT)

    assert program.code() == 0
    assert program.line("8080")


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("command", "printed"),
    [
        ("resolve web --wait 30s --key alice", "8080"),
        ("wait web -o table", "8080"),
        ("sd prometheus --file /dev/stdout", "8080"),
        ("track room alice -- echo tracked", "tracked"),
    ],
)
def test_further_commands_that_wait(site, installed, host, command, printed):
    host.agent.signal(signal.SIGSTOP)
    program = discoctl(site, installed.code, host, *command.split())
    wait_until(lambda: has_socket(program.process.pid))
    installed.upgrade()

    host.agent.signal(signal.SIGCONT)

    assert program.line(printed)
    assert "client.library" in installed.old(program.process.pid)


def test_discoctl_listen_runs_its_first_command(site, installed, host):
    program = discoctl(site, installed.code, host, "listen", "news", "--count=1", "--", "cat")
    program.line("listening on")
    installed.upgrade()

    host.ask("broadcast", topic="news", event="said", payload={"text": "hello"})

    assert program.code() == 0
    assert program.line("hello")


def test_the_containers_door(site, installed, host):
    engine, port = site.enter_context(MockEngine(site.directory / "engine.sock")), free_port()
    flags = isolated("--socket", host.socket, "--listen", f"127.0.0.1:{port}")
    command = [*installed.code.command("discoagent-containers"), f"--engine=unix://{engine.path}"]
    start(site, installed.code, [*command, *flags]).line("^ready")
    installed.upgrade()

    labels = {"SERVICE_NAME": "boxed", "SERVICE_CHECK_HTTP": "/"}
    container = engine.run("box", labels, ports={"80/tcp": ["127.0.0.1:1"]})
    wait_until(lambda: len(host.names()) == 2)
    container.kill()
    wait_until(lambda: len(host.names()) == 1)
    assert "# TYPE " in get(port, "/metrics")


@pytest.mark.release_only
@pytest.mark.parametrize("adapter", ["httpx", "httpx2", "requests", "channels", "socketio"])
def test_an_adapter(site, installed, host, adapter):
    server = [sys.executable, "-um", "http.server", "-b", "127.0.0.1", "-d", site.directory, "0"]
    port = int(start(site, TODAY, server).line(r"port (\d+)")[1])
    host.ask("register", service="site", address="127.0.0.1", port=port, lifetime=STATIC)
    script = str(Path(__file__).with_name("adapter_application.py"))
    program = start(site, installed.code, [sys.executable, script, adapter, host.socket])
    program.line("^started$")
    installed.upgrade()

    print(file=program.process.stdin, flush=True)

    assert program.code() == 0


GUNICORN_CONFIG = """
from discoagent import Disco

def when_ready(server):
    server.disco = Disco(timeout=30)
    server.disco.register("shop", port=80)
    server.disco.watch("shop").close()
    server.disco.listen("news").close()
"""
GUNICORN_APP = """
import logging, os
logging.basicConfig(format="%(name)s %(process)d: %(message)s")
import discoagent.aio
from discoagent.adapters import channels, httpx, phoenix, requests, socketio

async def authorize(scope, topic, payload):
    return payload.pop("name"), payload

app = phoenix.PresenceApp(authorize, broadcasts=True)
logging.warning("worker")
"""


@from_last_release
@pytest.mark.timeout(4 * DEADLINE)
async def test_new_workers_of_an_old_gunicorn_master_warn_until_its_restart(site, installed, host):
    """They inherit the old blocking library, and import the new asyncio library and adapters."""
    for name in ("gunicorn", "uvicorn", "websockets"):
        pytest.importorskip(name, reason=f"missing: {name}")
    (site.directory / "hooks.py").write_text(GUNICORN_CONFIG)
    (site.directory / "shop.py").write_text(GUNICORN_APP)
    address = SimpleNamespace(port=free_port())
    # gunicorn imports from the directory in which it starts, even with `--chdir`.
    argv = ["env", "-C", site.directory, sys.executable, "-m", "gunicorn", "--no-control-socket"]
    argv += ["-c", site.directory / "hooks.py", "-e", f"DISCO_SOCKET={host.socket}"]
    argv += ["-k", "uvicorn.workers.UvicornWorker", "-b", f"127.0.0.1:{address.port}", "shop:app"]

    def pids(pattern):
        return sorted(re.findall(pattern, "\n".join(master.lines)))

    def await_workers(count):
        wait_until(lambda: len(pids("Application startup complete")) == count)
        return set(pids(r"root (\d+): worker"))

    def stop():
        master.process.terminate()  # with its workers
        assert master.code() == 0

    warning = r"discoagent[.]client (\d+): this process has loaded discoagent"
    master = start(site, installed.code, [*argv, "--workers=2"])
    site.callback(stop)
    old = await_workers(2)
    installed.upgrade()

    master.signal(signal.SIGHUP)
    new = await_workers(4) - old
    assert len(new) == 2
    assert pids(warning) == sorted(new)
    assert "shop/shop-80@a" in host.names()

    stop()
    master = start(site, installed.code, argv)
    site.callback(stop)
    await_workers(1)
    async with connected(address) as alice:
        await alice.join("room", name="alice")
        await alice.sees("room", {"alice": [{}]})
        host.ask("broadcast", topic="room", event="said")
        assert await alice.message() == ("said", {})
    assert pids(warning) == []
