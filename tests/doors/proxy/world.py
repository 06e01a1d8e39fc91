"""An agent, the feeder and a real haproxy on loopback, as an ordinary user can run them."""

import http.client
import itertools
import json
import os
import re
import signal
import socket
import sys
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import NamedTuple

import pytest

from discoagent.cli.commands.proxy.haproxy import FILE, MASTER_SOCKET, Layout, RuntimeApi
from discoagent.cli.commands.proxy.requirements import haproxy_problem, haproxy_program
from discoagent.client import Disco
from tests.agent.harness import STEADY, Cluster
from tests.doors.proxy import patched
from tests.doors.proxy.servers import Server
from tests.ports import free_port
from tests.processes import Running
from tests.waiting import DEADLINE, wait_until

RELOADED = "haproxy is reloaded"
_numbers = itertools.count()


def need_haproxy():
    if problem := haproxy_problem():
        pytest.skip(problem)


class Answer(NamedTuple):
    status: int
    port: int | None  # of the instance; None if haproxy has answered itself
    text: str
    location: str | None

    @property
    def seen(self):
        """The request, as the instance has got it."""
        return json.loads(self.text)


class Caller(http.client.HTTPConnection):
    """One connection to the proxy, which fails instead of opening another."""

    auto_open = False

    def __init__(self, port, address="127.0.0.1"):
        super().__init__(address, port, timeout=DEADLINE)
        self.connect()

    def begin(self, service, path="/", method="GET", body=None, headers=None):
        host = {"Host": f"{service}.localhost:{self.port}"} if service else {}
        self.request(method, path, body, host | (headers or {}))

    def answer(self):
        got = self.getresponse()
        port = got.getheader("X-Port")
        text = got.read().decode()
        return Answer(got.status, port and int(port), text, got.getheader("Location"))

    def call(self, *request, **more):
        self.begin(*request, **more)
        return self.answer()


class Proxy:
    """The feeder and the haproxy of one agent."""

    def __init__(self, agent, constants=None, replacements=None, directory=None):
        self.socket, self.port = agent.socket, free_port()
        self.directory = directory or agent.state.with_suffix(".proxy")
        self.directory.mkdir(exist_ok=True)
        self.file = self.directory / FILE
        self.constants, self.replacements = constants or {}, replacements or {}
        self.feeder = self.haproxy = None

    def start_feeder(self):
        options = [str(self.directory), "--port", str(self.port), "--socket", self.socket]
        program = patched.__name__ if self.constants or self.replacements else "discoagent.cli"
        argv = [sys.executable, "-m", program, "proxy", *options]
        self.feeder = Running(argv, {patched.VARIABLE: repr((self.constants, self.replacements))})
        return self.feeder

    def start_haproxy(self):
        wait_until(self.file.exists)
        master = self.directory / MASTER_SOCKET
        self.haproxy = Running([haproxy_program(), "-W", "-S", str(master), "-f", str(self.file)])
        self.haproxy.line("Loading success")

    def kill_haproxy(self):
        """Kill the master and its workers, as systemd would."""
        for worker in self.workers():
            with suppress(ProcessLookupError):
                os.kill(worker, signal.SIGKILL)
        self.haproxy.kill()

    def workers(self):
        pid = self.haproxy.process.pid
        with suppress(OSError), open(f"/proc/{pid}/task/{pid}/children", encoding="ascii") as file:
            return {*map(int, file.read().split())}
        return set()

    def close(self):
        with ExitStack() as ending:
            if self.feeder:
                ending.callback(self.feeder.kill)
            if self.haproxy:
                ending.callback(self.kill_haproxy)

    @property
    def reloads(self):
        """The number of times that haproxy has loaded its file again."""
        return sum("Loading success" in it for it in self.haproxy.lines) - 1

    def reload(self):
        """Reload haproxy as `systemctl reload` does, and wait for the new worker."""
        before, lines = self.worker(), len(self.haproxy.lines)
        wait_until(self._master_answers)
        self.haproxy.process.send_signal(signal.SIGUSR2)
        self.haproxy.line("Loading success", after=lines)
        wait_until(lambda: self.worker() not in (None, before))

    def _master_answers(self):
        """Before that, the master ignores signals."""
        with suppress(OSError), socket.socket(socket.AF_UNIX) as link:
            link.connect(str(self.directory / MASTER_SOCKET))
            link.sendall(b"show proc\n")
            return link.recv(1)
        return False

    def ask(self, command):
        with closing(RuntimeApi(self.directory)) as api:
            return api.ask(command)

    def worker(self):
        with suppress(OSError):
            return re.search(r"(?m)^Pid: (\d+)", self.ask("show info"))[1]
        return None

    def live(self):
        """Return the weight of each enabled server by backend, address and port, from haproxy."""
        with suppress(OSError):
            _, titles, *rows = self.ask("show servers state").splitlines()
            servers = (dict(zip(titles.split()[1:], it.split(), strict=True)) for it in rows)
            return {
                (it["be_name"], it["srv_addr"], int(it["srv_port"])): int(it["srv_uweight"])
                for it in servers
                if it["srv_admin_state"] == "0" and ":" in it["be_name"]
            }
        return None

    def written(self):
        """Return the same from the file."""
        return {
            (backend, address.strip("[]"), int(port)): int(weight)
            for backend, text in Layout.parse(self.file.read_text()).backends.items()
            for address, port, weight in re.findall(r"server \S+ (\S+):(\d+) weight (\d+)", text)
        }

    def ports(self, service):
        """Return the ports of a service, if haproxy agrees with its file."""
        live = self.live()
        if live != self.written():
            return None
        return {port for backend, _, port in live if backend == f"to:{service.lower()}"}

    def wait_for(self, service, ports):
        """Wait until a service has these ports, and no old worker accepts connections."""
        wait_until(lambda: self.ports(service) == set(ports))
        wait_until(self._master_answers)
        newest = self.worker()
        wait_until(lambda: all(self.worker() == newest for _ in range(10)))

    def caller(self, address="127.0.0.1"):
        return closing(Caller(self.port, address))

    def call(self, *request, **more):
        with self.caller() as caller:
            return caller.call(*request, **more)

    def spread(self, service, calls, **more):
        """Return how many of some calls on one connection each port has answered."""
        with self.caller() as caller:
            return Counter(caller.call(service, **more).port for _ in range(calls))


class World(Proxy):
    """The proxy of the first node of a cluster, and servers for its instances."""

    def __init__(self, cluster, undo, **patches):
        super().__init__(cluster["a"], **patches)
        self.cluster, self._undo = cluster, undo
        self.disco = self.client("a")
        undo.callback(self.close)
        undo.callback(self._print_logs)

    def _print_logs(self):
        for program in filter(None, (self.feeder, self.haproxy)):
            print("---", *program.lines[-40:], sep="\n")

    def client(self, node):
        return self._undo.enter_context(Disco(self.cluster[node].socket, timeout=DEADLINE))

    def server(self, *mode, **place):
        return self._undo.enter_context(closing(Server(*mode, **place)))

    def register(self, service, port, address="127.0.0.1", disco=None, weight=None, **more):
        more["weights"] = None if weight is None else {"passing": weight, "warning": weight}
        more = {"id": f"i{port}", "static": True, "hold": False, "replace": True, **more}
        (disco or self.disco).register(service, port=port, address=address, **more)

    def service(self, *modes, weights=()):
        """Add a service with a server for each mode; return its name and the servers."""
        name, servers = f"s{next(_numbers)}", [self.server(it) for it in modes]
        for server, weight in itertools.zip_longest(servers, weights):
            self.register(name, server.port, weight=weight)
        self.wait_for(name, [it.port for it in servers])
        return name, *servers


@contextmanager
def world(*others, settings=STEADY, started=True, **patches):
    """`others` are further nodes. The patches are `constants` and `replacements` of the feeder."""
    need_haproxy()
    with Cluster("a", *others, settings=settings) as cluster, ExitStack() as undo:
        made = World(cluster, undo, **patches)
        if started:
            made.start_feeder()
            made.start_haproxy()
        yield made
