"""`dev`: a temporary cluster on this machine, to try things out.

All agents and demo services are children of this process and end with it, even if it is killed. All
files are in one scratch directory. The agent of the system is not touched: no `DISCOAGENT_`
variable and no file in /etc is read.
"""

import contextlib
import functools
import itertools
import os
import secrets
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import NamedTuple, Self

import click

from discoagent.cli import output
from discoagent.cli.child import (
    PASSED_ON,
    STOPPING,
    Child,
    ChildRegistration,
    NotStartedError,
    Signals,
    WrapperDisco,
    not_ignored,
    stop_all,
)
from discoagent.cli.command import GlobalOptions, subcommand, usage, whole_number
from discoagent.cli.output import Printer, info, next_steps
from discoagent.client import Disco, Spec
from discoagent.errors import AgentUnavailable, DiscoError, TimeoutExpired
from discoagent.system.extras import missing
from discoagent.testing.scratch import Scratch


@subcommand(
    "dev",
    takes_command="[-- CMD...]",
    example="discoctl dev\ndiscoctl dev 5 --http --dns\ndiscoctl dev 2 -- pytest tests/integration",
    exits={
        0: "stopped by SIGINT, SIGTERM or SIGHUP",
        7: "an agent did not start; the message has the last line of its log",
        126: "CMD is not executable",
        127: "CMD was not found",
    },
    formats=output.NAMED,
)
@click.argument("n", type=whole_number(1, 16), default=3, metavar="[N]")
@click.option(
    "--http", is_flag=True, help="Also answer over HTTP, and print the address of the page."
)
@click.option("--dns", is_flag=True, help="Also answer over DNS, and print a `dig` command to try.")
def dev(
    options: GlobalOptions, n: int, *, http: bool, dns: bool, command: tuple[str, ...] | None
) -> int:
    """Run a temporary cluster on this machine, to try things out.

    Starts N agents (1 to 16, by default 3) and three demo services on free loopback ports; HTTP has
    port 8500 and DNS has 8600, if these are free. The agent of the system is not touched, and
    nothing is left afterwards.

    The first line of the output makes a shell use the cluster: `export DISCO_SOCKET=...`. Then
    follow `ready` and the events, until the command is stopped with Ctrl-C.

    CMD is run with DISCO_SOCKET set as soon as the cluster is ready, and with CONSUL_HTTP_ADDR if
    --http is given. The cluster ends with CMD, and the exit code is that of CMD.
    """
    for wanted, option, module in ((http, "http", "aiohttp"), (dns, "dns", "dns")):
        if wanted and (problem := missing(module)):
            usage(f"--{option}: {problem}", option)
    printer = options.stream_printer()
    with (
        Signals(not_ignored(PASSED_ON if command else STOPPING)) as signals,
        DevCluster(n, signals, http=http, dns=dns, quiet=options.quiet) as cluster,
    ):
        try:
            if command:
                cluster.start()
                return _run(command, cluster, signals, options)
            printer.line(cluster.export())
            cluster.start()
            _introduce(cluster, printer)
            _show(cluster, signals, printer)
        except StoppedError as stopped:
            return 128 + stopped.number if command else 0
    return 0


def _introduce(cluster: "DevCluster", printer: Printer) -> None:
    """Print that the cluster is ready, and how to use it; for a person also what to type next."""
    if cluster.http is not None:
        printer.line(f"http://{cluster.http}/ui")
    printer.line("ready")
    if cluster.dns is not None:
        port = cluster.dns.rpartition(":")[2]
        printer.line(f"dig @127.0.0.1 -p {port} web.service.disco.internal SRV")
    if sys.stdout.isatty():
        next_steps("paste this into a second shell:", _to_try(cluster), quiet=printer.quiet)


def _to_try(cluster: "DevCluster") -> list[tuple[str, str]]:
    """Return the commands with which another shell uses the cluster."""
    programs = Path(sys.argv[0]).absolute().parent
    there = shutil.which("discoctl") is not None
    path = [] if there else [(f'export PATH={shlex.quote(str(programs))}:"$PATH"', "")]
    return [
        (cluster.export(), ""),
        *path,
        ("discoctl list", "the demo services"),
        (
            "discoctl run hello --port 8080 -- sleep 9",
            "a service of your own: its events come here",
        ),
    ]


def _run(
    command: tuple[str, ...], cluster: "DevCluster", signals: Signals, options: GlobalOptions
) -> int:
    """Run CMD with the first agent as its agent."""
    try:
        child = Child(command, signals, variables=cluster.variables())
    except NotStartedError as error:
        info(str(error), quiet=options.quiet)
        return error.code
    return child.supervise(signals, cluster.reap).code


def _show(cluster: "DevCluster", signals: Signals, printer: Printer) -> None:
    """Print the events of the first agent until a signal arrives or the reader goes away."""
    disco = Disco(cluster.socket)
    watch = disco.watch()
    errors: list[Exception] = []

    def print_events() -> None:
        try:
            for event in watch:
                printer.event(event)
        except Exception as error:  # noqa: BLE001 - raised again in the main thread
            errors.append(error)
            os.kill(os.getpid(), signal.SIGTERM)

    thread = threading.Thread(target=print_events, name="events", daemon=True)
    thread.start()
    while signals.next(None).si_signo == signal.SIGCHLD:  # type: ignore[union-attr]
        cluster.reap()
    disco.close()
    thread.join(1)
    if errors:
        raise errors[0]


# -- the cluster -----------------------------------------------------------------------------------

START_SECONDS = 30.0  # far more than a start takes
STOP_SECONDS = 3.0
LOOK_SECONDS = 0.02
LONGEST_NAME = "dev-16.sock"
HTTP_PORT, DNS_PORT = 8500, 8600  # as in the examples of the documentation


class DemoService(NamedTuple):
    """A demo service; `agent` is the index of its agent, modulo their number."""

    name: str
    id: str
    agent: int
    tag: str


# A demo service answers each HTTP request with one line. Its arguments are the descriptor of a
# listening socket and the line.
DEMO = r"""
import contextlib, socket, sys
listener, line = socket.socket(fileno=int(sys.argv[1])), sys.argv[2].encode() + b"\n"
head = b"HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\nContent-Length: %d\r\n\r\n"
while True:
    connection, _address = listener.accept()
    with connection, contextlib.suppress(OSError):
        connection.settimeout(1)
        connection.recv(65_536)
        connection.sendall(head % len(line) + line)
"""
SERVICES = (
    DemoService("web", "web-1", 0, "v1"),
    DemoService("web", "web-2", 1, "v2"),
    DemoService("api", "api-1", 2, "v1"),
)


class StoppedError(Exception):
    """A signal arrived before the cluster was ready."""

    def __init__(self, number: int) -> None:
        super().__init__(signal.Signals(number).name)
        self.number = number


class DevAgent:
    """One agent of the cluster: its process, its files, and a client for it."""

    def __init__(self, number: int, directory: Path) -> None:
        self.node = f"dev-{number}"
        self.socket = str(directory / f"{self.node}.sock")
        self.log = directory / f"{self.node}.log"
        self.config = directory / f"{self.node}.toml"
        self.state = directory / f"{self.node}.state"
        self.disco = WrapperDisco(self.socket)
        self.child: Child | None = None

    def start(self, cluster: str, seed: str | None, signals: Signals, *flags: str) -> None:
        """Start the process; `seed` is the address of another agent."""
        self.config.touch()
        argv = [sys.executable, "-m", "discoagent.agent", "--config", str(self.config)]
        argv += ["--node", self.node, "--cluster", cluster, "--bind", "127.0.0.1:0"]
        argv += ["--state-dir", str(self.state)]
        argv += ["--socket", self.socket, *(["--join", seed] if seed else []), *flags]
        env = {k: v for k, v in os.environ.items() if not k.startswith("DISCOAGENT_")}
        with self.log.open("wb") as log:
            self.child = Child(
                argv,
                signals,
                at_our_death=signal.SIGKILL,
                apart=True,
                env=env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def last_line(self) -> str:
        """Return the last line of its log."""
        lines = self.log.read_text(errors="replace").splitlines() if self.log.exists() else []
        return lines[-1] if lines else "its log is empty"


class DevCluster:
    """A temporary cluster; leaving the block ends all processes and removes all files."""

    def __init__(self, size: int, signals: Signals, *, http: bool, dns: bool, quiet: bool) -> None:
        self.signals = signals
        self.quiet = quiet
        self.cluster = f"dev-{secrets.token_hex(4)}"
        self.scratch = Scratch(LONGEST_NAME)
        self.agents = [DevAgent(number + 1, self.scratch.path) for number in range(size)]
        self.services: list[tuple[Child, ChildRegistration]] = []
        self.reported: set[int] = set()
        self.http = _free_address(HTTP_PORT) if http else None
        self.dns = _free_address(DNS_PORT) if dns else None

    @property
    def socket(self) -> str:
        """The socket of the first agent."""
        return self.agents[0].socket

    def export(self) -> str:
        """Return the shell command that selects the first agent."""
        return f"export DISCO_SOCKET={shlex.quote(self.socket)}"

    def variables(self) -> dict[str, str]:
        """Return the variables by which a command finds the cluster."""
        consul = {} if self.http is None else {"CONSUL_HTTP_ADDR": self.http}
        return {"DISCO_SOCKET": self.socket, **consul}

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for agent in self.agents:
            agent.disco.close()
        started = [agent.child for agent in self.agents if agent.child is not None]
        stop_all(
            [*started, *(child for child, _registration in self.services)],
            self.signals,
            STOP_SECONDS,
        )
        self.scratch.close()

    def start(self) -> None:
        """Start all processes, and return when each agent lists all agents and services.

        Raises StoppedError at a signal, and DiscoError if an agent ends or does not get ready.
        """
        deadline = time.monotonic() + START_SECONDS
        first, *others = self.agents
        doors = {"--http": self.http, "--dns": self.dns}
        flags = [word for flag, it in doors.items() if it is not None for word in (flag, it)]
        first.start(self.cluster, None, self.signals, *flags)
        seed = self._until(deadline, first, lambda: first.disco.status()["bind"])
        for agent in others:
            agent.start(self.cluster, str(seed), self.signals)
        for agent in self.agents:
            self._until(deadline, agent, functools.partial(_ready, agent))
        for service in SERVICES:
            self._start_service(service)
        for agent in self.agents:
            self._until(deadline, agent, functools.partial(self._knows_all, agent))
        if self.http is not None:
            self._until(deadline, first, functools.partial(_answers, self.http))
        if self.dns is not None:
            self._until(deadline, first, functools.partial(_listens, self.dns))

    def reap(self) -> None:
        """Report ended services to their agents, and ended agents on stderr."""
        for child, registration in self.services:
            if child.pid not in self.reported and (ending := child.poll()) is not None:
                self.reported.add(child.pid)
                registration.end(ending)
        for agent in self.agents:
            process = agent.child
            if process is None or process.pid in self.reported:
                continue
            if (ending := process.poll()) is not None:
                self.reported.add(process.pid)
                info(f"the agent {agent.node} ended: {ending.cause}", quiet=self.quiet)

    def _start_service(self, service: DemoService) -> None:
        agent = self.agents[service.agent % len(self.agents)]
        with socket.create_server(("127.0.0.1", 0)) as listener:
            port = listener.getsockname()[1]
            number = listener.fileno()
            line = f"{service.name} {service.tag} on {agent.node}"
            child = Child(
                [sys.executable, "-I", "-S", "-c", DEMO, str(number), line],
                self.signals,
                apart=True,
                pass_fds=(number,),
            )
        spec = Spec(
            service.name,
            port,
            id=service.id,
            tags=(service.tag, "demo"),
            meta={"scheme": "http"},
        )
        register = agent.disco.registering(spec)
        registration = ChildRegistration(register, child.pid, quiet=True)
        self.services.append((child, registration))
        registration.register()

    def _knows_all(self, agent: DevAgent) -> bool:
        status = agent.disco.status()
        everyone = status["members"].get("alive") == len(self.agents)
        return everyone and bool(status["instances"]["total"] >= len(SERVICES))

    def _until(self, deadline: float, agent: DevAgent, look: Callable[[], object]) -> object:
        """Return the result of `look` once it is true; until then the agent may be unreachable."""
        while True:
            try:
                if found := look():
                    return found
            except (AgentUnavailable, TimeoutExpired):
                pass
            if agent.child is None or agent.child.poll() is not None:
                raise DiscoError(f"the agent {agent.node} ended: {agent.last_line()}")
            if time.monotonic() > deadline:
                raise DiscoError(f"the agent {agent.node} is not ready: {agent.last_line()}")
            info = self.signals.next(LOOK_SECONDS)
            if info is not None and info.si_signo != signal.SIGCHLD:
                raise StoppedError(info.si_signo)


def _free_address(usual: int) -> str:
    """Return an address on loopback whose port is free for UDP and TCP: the usual port if it is."""
    for wanted in itertools.chain([usual], itertools.repeat(0)):
        with (
            contextlib.suppress(OSError),
            socket.socket(type=socket.SOCK_DGRAM) as datagrams,
            socket.socket() as listener,
        ):
            datagrams.bind(("127.0.0.1", wanted))
            port = datagrams.getsockname()[1]
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind(("127.0.0.1", port))
            return f"127.0.0.1:{port}"
    raise AssertionError("unreachable")


def _answers(address: str) -> bool:
    """Return whether the HTTP door of the first agent answers."""
    from http.client import HTTPConnection, HTTPException

    connection = HTTPConnection(address, timeout=START_SECONDS)
    try:
        connection.request("GET", "/v1/services")
        return connection.getresponse().status == 200
    except (OSError, HTTPException):
        return False
    finally:
        connection.close()


def _listens(address: str) -> bool:
    """Return whether the DNS door of the first agent listens."""
    host, _, port = address.rpartition(":")
    with socket.socket() as connection:
        return connection.connect_ex((host, int(port))) == 0


def _ready(agent: DevAgent) -> bool:
    return bool(agent.disco.status()["ready"])
