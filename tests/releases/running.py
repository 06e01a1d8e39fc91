"""Runs the agent, `discoctl` and an application from the code of a release, or from today's."""

import json
import signal
import subprocess
import sys
import tomllib
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import discoagent
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent import preloaded
from tests.agent.harness import NO_DOORS, Raw, own_loopback, scratch_directory
from tests.processes import Running, clean_environment, isolated
from tests.releases.known import ROOT
from tests.waiting import DEADLINE, wait_until

KEY = ClusterKey(b"o" * 32)
WITHOUT_DOORS = [f"--set={key}={value}" for key, value in NO_DOORS.items()]
# The reasons for which an agent drops a message that it has received. `elsewhere` is left out: it
# counts the last heartbeat of any agent that stops, if that is read after its connection has ended.
REJECTED = {
    *("size", "malformed", "version", "unknown-kind", "missing", "type", "range", "length", "name"),
    *("control", "order", "reference", "duplicate", "trailing"),
    *("frames", "misplaced", "identity", "rate", "entry", "other-key"),
}


@dataclass(frozen=True)
class Code:
    """A tree of the project. `prelude` is Python that runs before each of its commands.

    With `may_fork` and no prelude, its agents start by fork, which takes a tenth of the time.
    """

    root: Path
    version: str
    prelude: str = ""
    may_fork: bool = False

    @property
    def environment(self):
        return {"PYTHONPATH": str(self.root)}

    def command(self, script):
        """Return the command line of a script that the tree's pyproject.toml declares."""
        project = tomllib.loads((self.root / "pyproject.toml").read_text(encoding="utf-8"))
        module, function = project["project"]["scripts"][script].split(":")
        program = f"{self.prelude}\nfrom {module} import {function}\n{function}()"
        return [sys.executable, "-P", "-c", program]

    def run(self, argv):
        """Run a command with this code, which has to succeed; return its output."""
        done = subprocess.run(
            argv,
            env=clean_environment() | self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=DEADLINE,
            check=False,
        )
        assert done.returncode == 0, f"{argv[3:]}: {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def discoctl(self, host, *words):
        return self.run([*self.command("discoctl"), "--socket", host.socket, *words])


TODAY = Code(ROOT, discoagent.__version__, may_fork=True)


class _Agent(Running):
    def __init__(self, code, flags):
        self._code, self._flags = code, flags
        super().__init__([*code.command("discoagent"), *flags], code.environment)

    def _start(self, argv, environ, stdin):
        if preloaded.in_use and self._code.may_fork and not self._code.prelude:
            return preloaded.Forked([*map(str, self._flags)], environ, tree=str(self._code.root))
        return super()._start(argv, environ, stdin)


class Host:
    """A node with its state directory and its address, on which one agent runs after another."""

    def __init__(self, site, node):
        self.node = node
        self.socket = str(site.directory / f"{node}.sock")
        self.state = site.directory / f"{node}.state"
        self.bind = f"{own_loopback()}:0"
        self._site = site

    def start(self, code, *flags):
        flags = [*flags, *self._site.flags, "--node", self.node, "--bind", self.bind]
        flags += ["--socket", self.socket, "--state-dir", str(self.state)]
        agent = _Agent(code, flags)
        self.agent = self._site.enter_context(agent)
        self._site.logs.append((f"{self.node} of {code.root.name}", agent.lines))
        self.bind = agent.line(r"^ready .*bind=(\S+)")[1]
        assert self.ask("status")["version"] == code.version
        return self

    def stop(self, number=signal.SIGTERM):
        self.agent.signal(number)
        assert self.agent.code() == (-number if number == signal.SIGKILL else 0)

    def ask(self, operation, **arguments):
        with Raw(self.socket) as raw:
            return raw.ask(operation, **arguments)

    def names(self):
        """Return the names of the instances that it lists."""
        with Raw(self.socket) as raw:
            return {it.name for it in raw.list()}

    def dropped(self):
        """Return the counters of the messages that its agent has dropped."""
        counters = self.ask("status")["counters"]
        return {name: n for name, n in counters.items() if name.split(".")[-1] in REJECTED and n}

    def wait_caught_up(self):
        """Wait until its agent no longer shows anything only because its predecessor did."""
        with Raw(self.socket) as raw:
            raw.watch(caught_up=True).until(lambda event: event.kind == "caught-up")

    def door(self, code, script):
        """Start a door of this code, and return its port."""
        flags = isolated("--socket", self.socket, "--listen", "127.0.0.1:0")
        argv = [*code.command(script), *flags]
        program = self._site.enter_context(Running(argv, code.environment))
        return int(program.line(r"^ready listen=\S+:(\d+)$")[1])

    def application(self, code):
        """Start an `Application` on this code's library; return a function that calls a method."""
        argv = [sys.executable, "-P", str(Path(__file__).with_name("application.py")), self.socket]
        program = self._site.enter_context(Running(argv, code.environment, subprocess.PIPE))

        def call(*words):
            answers = len(program.lines)
            print(json.dumps(words), file=program.process.stdin, flush=True)
            return json.loads(program.line(r'^([\[{"]|null$).*', after=answers)[0])

        return call


class Site(ExitStack):
    """Hosts in a scratch directory. All that was started on them ends with the block."""

    def __init__(self, *, keyed=False):
        super().__init__()
        self.directory = self.enter_context(scratch_directory())
        self.logs = []
        config = self.directory / "agent.toml"
        config.write_text('cluster = "test"\n', encoding="ascii")
        self.flags = ["--config", str(config)]
        if keyed:
            write_new(self.directory / "cluster.key", KEY)
            self.flags += ["--key-file", str(self.directory / "cluster.key")]

    def __exit__(self, kind, *rest):
        for title, lines in self.logs if kind else ():
            print(f"--- log of {title}", *lines, sep="\n")
        return super().__exit__(kind, *rest)

    def host(self, node):
        return Host(self, node)

    def cluster(self, *codes):
        """Start the nodes a, b... with these codes; the first is the seed of the rest."""
        seed = self.host("a").start(codes[0])
        rest = zip("bcdefghijklmnopqrstuvwxyz", codes[1:], strict=False)
        return [seed, *(self.host(node).start(code, "--join", seed.bind) for node, code in rest)]


def send_change(source, name, receivers):
    """Register an instance at one host, wait until the others list it, and return its name."""
    source.ask("register", service=name, lifetime=["static"])
    full = f"{name}/{name}@{source.node}"
    wait_until(lambda: all(full in host.names() for host in receivers))
    return full
