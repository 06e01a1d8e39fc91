"""A mesh of real agents with a cluster key that share one core, and ways to take it from them."""

import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from discoagent.model.cluster_key import write_new
from tests.agent.harness import AgentProcess, scratch_directory, start_agent
from tests.agent.keyed import KEY
from tests.benchmarks.kit.processes import ran

PORT = 7800
STARTED_TOGETHER = 2
HOLD_STEP = 0.002  # seconds between two looks at a process that is held
HOLD_PAUSE = 0.25  # seconds for which it is stopped at least

_DOWN = re.compile(r"node (\S+): \w+ -> down")


class SharedCore:
    """The agents by name. All but the caller's own threads run on `core`."""

    def __init__(self, directory: Path, core: int, stack: ExitStack) -> None:
        self.agents: dict[str, AgentProcess] = {}
        self.core = core
        self._directory = directory
        self._stack = stack
        self._read: dict[AgentProcess, int] = {}
        write_new(directory / "key", KEY)

    @property
    def pids(self) -> list[int]:
        """The processes of all agents."""
        return [agent.pid for agent in self.agents.values()]

    def start(self, node: str) -> AgentProcess:
        """Start an agent, with the first one as its seed, and do not wait for it."""
        agent = start_agent(
            self._directory,
            node,
            bind=_endpoint(int(node[1:])),
            join=[_endpoint(0)],
            arguments=["--key-file", str(self._directory / "key")],
            ready=False,
        )
        self.agents[node] = self._stack.enter_context(agent)
        return agent

    def restart(self, nodes: Sequence[str], number: int = signal.SIGTERM) -> None:
        """Send these agents a signal, and start each again on the core once it has ended."""
        for node in nodes:
            self.agents[node].signal(number)
        for node in nodes:
            self.agents[node].wait()
            os.sched_setaffinity(self.start(node).pid, {self.core})  # before it has threads

    def agree(self) -> bool:
        """Return whether every agent lists all of them alive."""
        for agent in self.agents.values():
            if not any(line.startswith("ready ") for line in agent.lines):
                return False
            with agent.raw() as asker:
                if list(asker.states().values()).count("alive") < len(self.agents):
                    return False
        return True

    def downs(self) -> list[tuple[str, str]]:
        """Return (observer, node) of each verdict `down` since the last call."""
        found = []
        for agent in self.agents.values():
            lines = agent.lines[self._read.get(agent, 0) :]
            self._read[agent] = self._read.get(agent, 0) + len(lines)
            found += [(agent.node, match[1]) for match in map(_DOWN.search, lines) if match]
        return found

    @contextmanager
    def busy_loops(self, count: int) -> Iterator[None]:
        """Let so many processes spin on the core."""
        with ExitStack() as stack:
            loops = []
            for _ in range(count):
                spin = ["sh", "-c", "read _; while :; do :; done"]
                loops.append(stack.enter_context(subprocess.Popen(spin, stdin=subprocess.PIPE)))
                stack.callback(loops[-1].kill)
                os.sched_setaffinity(loops[-1].pid, {self.core})
            for loop in loops:
                loop.stdin.close()
            yield
            for loop in loops:  # all at once: each needs a turn on the core to end
                loop.kill()


@contextmanager
def shared_core(count: int) -> Iterator[SharedCore]:
    """Start so many agents, a few at a time, and move them to one core.

    The caller gets the other cores, if there are any.
    """
    cores = os.sched_getaffinity(0)
    with scratch_directory() as directory, ExitStack() as stack:
        mesh = SharedCore(directory, min(cores), stack)
        for first in range(0, count, STARTED_TOGETHER):
            numbers = range(first, min(first + STARTED_TOGETHER, count))
            for agent in [mesh.start(f"n{number}") for number in numbers]:
                agent.logged("ready ")
        _move(mesh.pids, {mesh.core})
        _move([os.getpid()], cores - {mesh.core} or cores)
        stack.callback(_move, [os.getpid()], cores)
        yield mesh


@contextmanager
def held(pid: int, share: float) -> Iterator[None]:
    """Stop a process whenever it has had more than this share of a core, as cpulimit does."""
    released = threading.Event()

    def hold() -> None:
        began, before = time.monotonic(), ran(pid)
        while not released.wait(HOLD_STEP):
            ahead = (ran(pid) - before) / share - (time.monotonic() - began)
            if ahead > 0:
                os.kill(pid, signal.SIGSTOP)
                released.wait(max(ahead, HOLD_PAUSE))
                os.kill(pid, signal.SIGCONT)

    holder = threading.Thread(target=hold)
    holder.start()
    try:
        yield
    finally:
        released.set()
        holder.join()


def _endpoint(number: int) -> str:
    """Return an endpoint of its own, whose port no connection takes while its agent restarts."""
    return f"127.{200 + os.getpid() % 50}.{os.getpid() // 50 % 256}.{number + 1}:{PORT}"


def _move(pids: Iterable[int], cores: set[int]) -> None:
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            os.sched_setaffinity(int(thread.name), cores)
