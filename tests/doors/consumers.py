"""Each consumer of a service on one host, from the shipped examples as they are.

`python -m tests.doors.consumers` is the gRPC client: for each number that it reads, it makes so
many calls on one channel, and prints their answers as a line of JSON.
"""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import grpc
import httpx

from discoagent.adapters.httpx import Transport
from tests.doors.programs import get
from tests.doors.xds.clients.fleet import ENVOY_PORT, ENVOY_YAML, SERVER, envoy_command
from tests.house.project import ROOT
from tests.processes import clean_environment, door_command
from tests.waiting import DEADLINE

EXAMPLES = ROOT / "examples"
DISCOCTL = (sys.executable, "-m", "discoagent.cli")
NGINX = """
daemon off;
pid {directory}/nginx.pid;
error_log stderr;
events {{}}
http {{ access_log off; include {directory}/web.conf; include {examples}/nginx/web-dns.conf; }}
"""
TRAEFIK = ("traefik", "--global.checknewversion=false", "--global.sendanonymoususage=false")
PROXIES = {
    "haproxy by DNS": 8003,
    "haproxy by template": 8001,
    "nginx by DNS": 8002,
    "nginx by template": 8000,
    "Traefik by template": 8004,
    "Envoy": ENVOY_PORT,
}
TRAEFIK_BY_CONSUL = 8006
HTTP_PORT, GRPC_PORT = 8080, 5001  # of the services `web` and `hello`
NOBODY = "nobody"


def start_proxies(host, stack):
    """Run the doors and all `PROXIES` for `web`, until the stack ends."""
    directory = host.directory
    nginx, pid, dynamic = (directory / it for it in ("nginx.conf", "haproxy.pid", "dynamic"))
    nginx.write_text(NGINX.format(directory=directory, examples=EXAMPLES))
    dynamic.mkdir()

    def run(*argv):
        stack.enter_context(host.running(*map(str, argv)))

    def run_with_template(template, out, program, *options):
        render = [*DISCOCTL, "render", str(EXAMPLES / template), str(out)]
        host.lab.run(1, [*render, "--once", "-q"])
        run(*program)
        run(*render, *options)

    for door in ("http", "xds"):
        run(*door_command(door))
    run("haproxy", "-db", "-f", EXAMPLES / "haproxy/haproxy-dns.cfg")
    run(*envoy_command(ENVOY_YAML))
    run_with_template(
        "haproxy/haproxy.cfg.j2",
        directory / "haproxy.cfg",
        ["haproxy", "-W", "-db", "-p", pid, "-f", directory / "haproxy.cfg"],
        *("--exec", f"kill -USR2 $(head -1 {pid}) && sleep 2"),  # as the manual says
    )
    run_with_template(
        "nginx/web.conf.j2",
        directory / "web.conf",
        ["nginx", "-c", nginx],
        *("--exec", f"nginx -s reload -c {nginx}"),
    )
    entry_point = f"--entrypoints.web.address=127.0.0.1:{PROXIES['Traefik by template']}"
    traefik = [*TRAEFIK, entry_point, f"--providers.file.directory={dynamic}"]
    run_with_template("traefik/web.yml.j2", dynamic / "web.yml", traefik)


def address_of(answer):
    """Return the address of the server that has answered, or NOBODY."""
    return answer.partition(":")[0] if answer.startswith("127.") else NOBODY


def through(port, timeout=DEADLINE):
    """Make one request to `web` through a proxy. Call it inside the host."""
    return address_of(get(port, host="web", timeout=timeout))


def _repeat(call, count):
    return [call() for _ in range(count)]


class Consumers:
    """The proxies and the clients."""

    def __init__(self, host, stack: ExitStack, addresses):
        start_proxies(host, stack)
        catalog = "--providers.consulcatalog"
        traefik = [*TRAEFIK, f"--entrypoints.web.address=127.0.0.1:{TRAEFIK_BY_CONSUL}"]
        traefik += [f"{catalog}.endpoint.address=127.0.0.1:8500", f"{catalog}.refreshinterval=1s"]
        stack.enter_context(host.running(*traefik))
        for it in addresses:
            stack.enter_context(host.running(*SERVER, str(GRPC_PORT), "--host", it))
        bootstrap = host.lab.run(1, [*door_command("xds"), "--print-bootstrap"])
        variables = clean_environment() | {"GRPC_XDS_BOOTSTRAP_CONFIG": bootstrap.strip()}
        variables["no_grpc_proxy"] = ",".join(("127.0.0.1", *addresses))
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self._grpc = stack.enter_context(
            host.lab.popen(1, [sys.executable, "-m", __name__], env=variables, **pipes)
        )
        self._opener = build_opener(ProxyHandler({}))
        self._adapted = stack.enter_context(httpx.Client(transport=Transport(host.disco)))
        ports = PROXIES | {"Traefik by Consul": TRAEFIK_BY_CONSUL}
        single = {name: partial(through, port) for name, port in ports.items()}
        single |= {"httpx": self._by_adapter, "/v1/resolve": self._by_resolve}
        self._calls = {name: partial(_repeat, it) for name, it in single.items()}
        self._calls["gRPC"] = self._by_grpc
        self.names = list(self._calls)
        self._callers = stack.enter_context(
            ThreadPoolExecutor(len(self.names), initializer=host.lab.enter, initargs=[1])
        )

    def answers(self, names, count):
        """Let these consumers make so many calls each, side by side. Return the answers by name."""
        begun = {name: self._callers.submit(self._calls[name], count) for name in names}
        return {name: it.result() for name, it in begun.items()}

    def _by_adapter(self):
        try:
            url = "http://web.service.disco.internal/"
            return address_of(self._adapted.get(url, headers={"Connection": "close"}).text)
        except httpx.ConnectError:
            return NOBODY

    def _by_resolve(self):
        try:
            with self._opener.open("http://127.0.0.1:8500/v1/resolve/web", None, DEADLINE) as it:
                return json.load(it)[0]["address"]
        except HTTPError as error:
            error.close()
            return NOBODY
        except OSError:  # the door is still starting
            return NOBODY

    def _by_grpc(self, count):
        print(count, file=self._grpc.stdin, flush=True)
        return list(map(address_of, json.loads(self._grpc.stdout.readline())))


def answer_by_grpc():
    def call():
        try:
            return who(b"", timeout=DEADLINE).decode()
        except grpc.RpcError:
            return NOBODY

    with grpc.insecure_channel("xds:///hello") as channel:
        who = channel.unary_unary("/example.Hello/Who")
        for line in sys.stdin:
            print(json.dumps([call() for _ in range(int(line))]), flush=True)


if __name__ == "__main__":
    answer_by_grpc()
