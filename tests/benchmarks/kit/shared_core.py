"""A mesh of real agents with a cluster key that share one core, and ways to take it from them."""

import os
import signal
import subprocess
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.agent.harness import scratch_directory
from tests.benchmarks.kit.keyed_mesh import KeyedMesh
from tests.benchmarks.kit.processes import ran

STARTED_TOGETHER = 2
HOLD_STEP = 0.002  # seconds between two looks at a process that is held
HOLD_PAUSE = 0.25  # seconds for which it is stopped at least


class SharedCore(KeyedMesh):
    """All agents run on `core`, and the caller's own threads do not."""

    def __init__(
        self,
        directory: Path,
        core: int,
        stack: ExitStack,
        tree: Path | None,
        settings: Mapping[str, str] | None,
    ) -> None:
        super().__init__(directory, stack, settings, tree)
        self.core = core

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
def shared_core(
    count: int, tree: Path | None = None, settings: Mapping[str, str] | None = None
) -> Iterator[SharedCore]:
    """Start so many agents, a few at a time, and move them to one core.

    The caller gets the other cores, if there are any.
    """
    cores = os.sched_getaffinity(0)
    with scratch_directory() as directory, ExitStack() as stack:
        mesh = SharedCore(directory, min(cores), stack, tree, settings)
        for first in range(0, count, STARTED_TOGETHER):
            numbers = range(first, min(first + STARTED_TOGETHER, count))
            for agent in [mesh.start(f"n{number}") for number in numbers]:
                agent.wait_ready()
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


def _move(pids: Iterable[int], cores: set[int]) -> None:
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(ProcessLookupError):  # the thread has ended
                os.sched_setaffinity(int(thread.name), cores)
