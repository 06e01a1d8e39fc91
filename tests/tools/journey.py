"""Count the functions and files that a request passes, and print them in order.

`python -m tests.tools.journey [register|list] [--show]`

`register` starts with `Disco.register` at one agent and ends when a watcher at another agent has
the event and the call has returned; `list` is the whole of `discoctl list`, until the agent has
closed its connection. Both agents and all clients run in this process.
The count is the smallest of several runs, for a tick or a heartbeat may fall into any of them.
"""

import asyncio
import contextlib
import io
import itertools
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

from discoagent import Disco
from discoagent.agent.config import Config
from discoagent.agent.supervisor import Supervisor
from discoagent.cli import main as discoctl
from discoagent.errors import AgentUnavailable
from tests.agent.harness import wait_until

RUNS = 9
DEADLINE = 20.0  # seconds for each step
PACKAGE = str(Path(__file__).parents[2] / "discoagent") + "/"

Call = tuple[str, str]
"""A file within the package, and a function."""


class Trace:
    """Records, by thread, the package's functions that are called while `recording`."""

    def __init__(self) -> None:
        self.recording = False
        self.calls: dict[int, list[Call]] = {}

    def __call__(self, frame: FrameType, event: str, _: object) -> None:
        """Take an event of `sys.setprofile`."""
        if self.recording and event == "call" and frame.f_code.co_filename.startswith(PACKAGE):
            place = frame.f_code.co_filename.removeprefix(PACKAGE), frame.f_code.co_qualname
            self.calls.setdefault(threading.get_ident(), []).append(place)

    @contextlib.contextmanager
    def record(self) -> Iterator[None]:
        """Record from nothing."""
        self.calls = {}
        self.recording = True
        try:
            yield
        finally:
            self.recording = False

    @property
    def changes(self) -> int:
        """The number of calls whose file differs from that of the call before in its thread."""
        return sum(
            before[0] != after[0]
            for calls in self.calls.values()
            for before, after in itertools.pairwise(calls)
        )


class Agents(threading.Thread):
    """Two agents that know each other, on one event loop in a thread."""

    def __init__(self, directory: Path, trace: Trace) -> None:
        super().__init__()
        self.sockets = [str(directory / name / "agent.sock") for name in "ab"]
        self._directory = directory
        self._trace = trace
        self._agents: list[Supervisor] = []
        self._loop = asyncio.new_event_loop()
        self.listen = threading.Event()

    def run(self) -> None:
        """Run both until they are stopped."""
        sys.setprofile(self._trace)
        self._loop.run_until_complete(self._run())
        self._loop.close()

    async def _run(self) -> None:
        running: list[asyncio.Future[int]] = []
        for name, socket in zip("ab", self.sockets, strict=True):
            home = self._directory / name
            home.mkdir(mode=0o700)
            join = (self._first(),) if running else ()
            config = Config(
                name, bind="127.0.0.1:0", socket=socket, state_dir=str(home / "state"), join=join
            )
            self._agents.append(Supervisor(config))
            running.append(asyncio.ensure_future(self._agents[-1].run()))
            await asyncio.to_thread(_wait_for, socket)
        self.listen.set()
        await asyncio.gather(*running)

    def _first(self) -> str:
        incarnation = self._agents[0]._incarnation
        assert incarnation is not None
        return str(incarnation.bound)

    def wait_until_settled(self) -> None:
        """Return once both have seen all that a start brings, as agents do within seconds."""
        wait_until(
            lambda: all(
                it._incarnation and it._incarnation._discovery.look() for it in self._agents
            )
        )

    def end_turn(self) -> None:
        """Return once the agents have done all that was due: else a trace would be cut short."""
        asyncio.run_coroutine_threadsafe(asyncio.sleep(0), self._loop).result(DEADLINE)

    def stop(self) -> None:
        """Let both leave, and wait for it."""
        for agent in self._agents:
            self._loop.call_soon_threadsafe(partial(agent.request_stop, leave=True))
        self.join(DEADLINE)


def _wait_for(socket: str) -> None:
    """Return once an agent listens on this socket."""
    with Disco(socket) as disco:
        while True:
            with contextlib.suppress(AgentUnavailable):
                disco.ping()
                return


def register(agents: Agents, trace: Trace) -> None:
    """Register at `a` and wait for the event at `b`."""
    watching, seen, over = (threading.Event() for _ in range(3))

    def watch() -> None:
        sys.setprofile(trace)
        with Disco(agents.sockets[1]) as disco:
            for event in disco.watch("web"):
                if event.kind == "synced":
                    watching.set()
                elif event.kind == "added":
                    sys.setprofile(None)  # the end of the watch is not part of the journey
                    seen.set()
                    over.wait(DEADLINE)
                    return

    watcher = threading.Thread(target=watch)
    watcher.start()
    assert watching.wait(DEADLINE)
    with Disco(agents.sockets[0]) as disco, Disco(agents.sockets[1]) as remote:
        other = disco.register("other")  # connected, as a running application is
        wait_until(lambda: remote.list("other"))  # its push is complete, so the next need not wait
        agents.end_turn()
        with trace.record():
            handle = disco.register("web", port=8080)
            assert seen.wait(DEADLINE)
            agents.end_turn()
        over.set()
        watcher.join()
        handle.close()
        other.close()
        wait_until(lambda: not remote.list())


def list_instances(agents: Agents, trace: Trace) -> None:
    """Run `discoctl list`."""
    with Disco(agents.sockets[0]) as disco:
        disco.ping()  # after it the agent has seen the ends of the run before
        agents.end_turn()
        with contextlib.redirect_stdout(io.StringIO()), trace.record():
            discoctl.main(["--socket", agents.sockets[0], "list"], standalone_mode=False)
            agents.end_turn()


JOURNEYS: dict[str, Callable[[Agents, Trace], Any]] = {
    "register": register,
    "list": list_instances,
}


def measure(name: str, runs: int = RUNS) -> Trace:
    """Return the shortest trace of a journey."""
    best: Trace | None = None
    with tempfile.TemporaryDirectory() as directory:
        trace = Trace()
        sys.setprofile(trace)
        agents = Agents(Path(directory), trace)
        agents.start()
        try:
            assert agents.listen.wait(DEADLINE)
            for socket in agents.sockets:
                with Disco(socket) as disco:
                    assert disco.status(DEADLINE)["ready"]
            agents.wait_until_settled()
            for _ in range(runs):
                JOURNEYS[name](agents, trace)
                if best is None or trace.changes < best.changes:
                    best = Trace()
                    best.calls = trace.calls
        finally:
            sys.setprofile(None)
            agents.stop()
    assert best is not None
    return best


def main() -> None:
    """Print the figures of the journeys that are named, or of all."""
    names = [name for name in JOURNEYS if name in sys.argv] or list(JOURNEYS)
    for name in names:
        trace = measure(name)
        calls = [call for each in trace.calls.values() for call in each]
        files = {file for file, _ in calls}
        print(
            f"{name}: {trace.changes} changes of file, {len(calls)} calls of "
            f"{len(set(calls))} functions in {len(files)} files"
        )
        if "--show" in sys.argv:
            for thread in trace.calls.values():
                print("  --")
                for file, function in thread:
                    print(f"  {file}: {function}")


if __name__ == "__main__":
    main()
