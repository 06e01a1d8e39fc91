"""Presence for browsers: many sockets on one uvicorn with `PresenceApp`, each in many topics.

The clients are npm's `phoenix` with its default timers, so a join that gets no reply within 10 s
is left and repeated. Their lists are compared with the expected ones after all have joined, and
after half of the sockets have closed. Clients that never time out show the cost of a join without
repetitions, also with the manual's settings of the garbage collector. Then the clients join servers
whose `authorize` takes 8 ms. The floor is the same uvicorn with the same sockets, which only
replies. Needs the dependency group `doors`, and `.ci/npm`.
"""

import json
import resource
import subprocess
import sys
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from discoagent import Disco
from tests.agent.harness import Cluster
from tests.benchmarks.kit.processes import ran, resident
from tests.benchmarks.kit.report import at_most, row, title
from tests.npm import MODULES
from tests.processes import Running
from tests.waiting import DEADLINE

PATIENCE = 1800.0  # seconds for each step
AUTHORIZE = ("quick", "waiting", "blocking")  # the applications of `kit.rooms`
JOIN_MS = 0.83  # the goal for the server's CPU time
MIB = 2**20
TABS = Path(__file__).with_name("kit") / "tabs.js"
NODE = {"NODE_PATH": str(MODULES), "UV_THREADPOOL_SIZE": "1"}  # it leaves the server a core


class Size(NamedTuple):
    """The numbers of sockets, of topics, and of the channels of each socket."""

    sockets: int
    topics: int
    each: int

    @property
    def joins(self) -> int:
        """The number of all channels."""
        return self.sockets * self.each


class Crowd(NamedTuple):
    """The process of the clients, and the pid of their server."""

    tabs: Running
    server: int

    def step(self, name: str) -> Any:
        """Let the clients take a step of `tabs.js`, and return its result."""
        after = len(self.tabs.lines)
        print(name, file=self.tabs.process.stdin, flush=True)
        return json.loads(self.tabs.line(f"^{name} (.*)", after=after)[1])


def main(
    *,
    sockets: int = 1_000,
    topics: int = 2_000,
    each: int = 20,
    authorize: Collection[str] = AUTHORIZE,
) -> None:
    """Measure, and print each figure beside its floor."""
    size = Size(sockets, topics, each)
    title(f"browsers: {size.joins:,} presences on {sockets:,} sockets in {topics:,} topics")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    for factory in authorize:
        if factory == "quick":
            _quick(size)
            _without_repetitions(size)
        else:
            _slow(factory, size)


@contextmanager
def _connected(factory: str, size: Size, agent: str = "") -> Iterator[Crowd]:
    """Serve an application of `kit.rooms`, and connect the clients."""
    argv = [sys.executable, "-m", "uvicorn", "--factory", f"tests.benchmarks.kit.rooms:{factory}"]
    # The clients share one process, which answers pings late on a busy machine.
    argv += ["--port", "0", "--lifespan", "off", "--ws-ping-timeout", str(PATIENCE)]
    with Running(argv, {"DISCO_SOCKET": agent}) as server:
        url = "ws" + server.line(r"running on http(\S+)")[1]
        argv = ["node", *map(str, (TABS, url, *size, PATIENCE))]
        with Running(argv, NODE, stdin=subprocess.PIPE) as tabs:
            tabs.deadline = PATIENCE + DEADLINE
            crowd = Crowd(tabs, server.process.pid)
            crowd.step("connect")
            yield crowd


def _quick(size: Size) -> None:
    with _connected("bare", size) as crowd:
        before = ran(crowd.server)
        assert not crowd.step("join")["left"]
        floor_ms = (ran(crowd.server) - before) * 1000 / size.joins
        floor_bytes = resident(crowd.server)
    with Cluster("a") as cluster, _connected("quick", size, cluster["a"].socket) as crowd:
        agent = cluster["a"]
        idle, began = resident(agent.pid), {it: ran(it) for it in (crowd.server, agent.pid)}
        _join("all join at once", crowd, agent.socket, goal=20)
        server_ms, agent_ms = ((ran(pid) - it) * 1000 / size.joins for pid, it in began.items())
        figure = "the server, CPU time for a join"
        met = at_most("time", server_ms, JOIN_MS, " ms")
        row(figure, f"{server_ms:.2f} ms", f"{floor_ms:.2f} ms", met, ratio=server_ms / floor_ms)
        row("the agent, CPU time for a join", f"{agent_ms:.2f} ms")
        _memory("the server, memory", resident(crowd.server), floor_bytes, 250)
        _memory("the agent, memory (floor: empty)", resident(agent.pid), idle, 80)
        rest = crowd.step("halve")
        wrong = _wrong(rest, agent.socket)
        measured = f"{rest['seconds']:.1f} s, {wrong} wrong lists"
        row("half close, until the rest see it", measured, "-", at_most("wrong", wrong, 0))


def _without_repetitions(size: Size) -> None:
    bare, plain, tuned = (_patient_join_ms(it, size) for it in ("bare", "quick", "tuned"))
    figure = "the server, a join without repetitions"
    row(figure, f"{plain:.2f} ms", f"{bare:.2f} ms", ratio=plain / bare)
    figure = "the same, collector tuned (floor: untuned)"
    met = at_most("time", tuned, JOIN_MS, " ms")
    row(figure, f"{tuned:.2f} ms", f"{plain:.2f} ms", met, ratio=tuned / plain)


def _patient_join_ms(factory: str, size: Size) -> float:
    """Return the server's CPU time for a join of clients that never give one up."""
    with Cluster("a") as cluster, _connected(factory, size, cluster["a"].socket) as crowd:
        before = ran(crowd.server)
        joined = crowd.step("joinPatiently")
        assert (joined["left"], joined["timeouts"]) == (0, 0)
        if factory != "bare":
            assert not crowd.step("agree")["left"]
        return (ran(crowd.server) - before) * 1000 / size.joins


def _slow(factory: str, size: Size) -> None:
    with Cluster("a") as cluster, _connected(factory, size, cluster["a"].socket) as crowd:
        before = ran(crowd.server)
        _join(f"all join, {factory} 8 ms in authorize", crowd, cluster["a"].socket)
        server_ms = (ran(crowd.server) - before) * 1000 / size.joins
        row(f"the server then, for a join ({factory})", f"{server_ms:.2f} ms")


def _join(figure: str, crowd: Crowd, agent: str, goal: float | None = None) -> None:
    """Print the time until all see all, and how often a client has given a join up."""
    joined = crowd.step("join")
    if joined["left"]:
        row(figure, f"{joined['left']:,} channels stay out", "-", at_most("out", joined["left"], 0))
        return
    agreed = crowd.step("agree")
    seconds, wrong = joined["seconds"] + agreed["seconds"], _wrong(agreed, agent)
    goals = [at_most("wrong", wrong, 0), *([at_most("time", seconds, goal, " s")] if goal else [])]
    measured = f"{seconds:.1f} s, {wrong} wrong lists, {joined['timeouts']:,} timeouts"
    row(figure, measured, "-", *goals)


def _wrong(agreed: Any, agent: str) -> int:
    """Return the number of wrong lists: those of the clients, and those of the agent."""
    with Disco(agent) as disco:
        return int(agreed["left"]) + sum(
            Counter(it.key for it in disco.tracked(topic)) != Counter(names)
            for topic, names in agreed["expected"].items()
        )


def _memory(figure: str, used: int, floor: int, goal: int) -> None:
    met = at_most("RSS", used / MIB, goal, " MiB")
    row(figure, f"{used / MIB:.0f} MiB", f"{floor / MIB:.0f} MiB", met, ratio=used / floor)
