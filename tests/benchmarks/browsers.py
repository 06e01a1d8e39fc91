"""Presence for browsers: many sockets on one uvicorn with `PresenceApp`, each in many topics.

The clients are npm's `phoenix` with its default timers, so a join that gets no reply within 10 s
is left and repeated. Their lists are compared with the expected ones after all have joined, and
after half of the sockets have closed. Clients that never time out show the cost of a join without
repetitions, also with the manual's settings of the garbage collector. Then the clients join servers
whose `authorize` takes 8 ms. The floor is the same uvicorn with the same sockets, which only
replies. That is the case `mass-join`.

`large-room` has 20 changes a second, and then broadcasts, in rooms of 400 and 1,000. `mass-leave`
closes half of 500 sockets, each of which is in 10 rooms of 10. Both run without compression, and
their floor is the commit of `--baseline`.

Needs the dependency group `doors`, and `.ci/npm`.

Use an idle machine: an overloaded server merges diffs, which lowers its cost, and each timeout of a
client adds another join. With the `authorize` that blocks, the joins cannot take less than 160 s.
"""

import resource
from collections.abc import Collection

from tests.agent.harness import Cluster
from tests.benchmarks.kit import room_costs
from tests.benchmarks.kit.processes import ran, resident
from tests.benchmarks.kit.release import codes
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.tabs import Crowd, Size, connected, wrong_lists

CASES = ("mass-join", "large-room", "mass-leave")
AUTHORIZE = ("quick", "waiting", "blocking")  # the applications of `kit.rooms`
JOIN_MS = 0.83  # the goal for the server's CPU time
MIB = 2**20


def main(
    *,
    sockets: int = 1_000,
    topics: int = 2_000,
    each: int = 20,
    authorize: Collection[str] = AUTHORIZE,
    cases: Collection[str] = ("mass-join",),
    seconds: float | None = None,
    baseline: str | None = None,
) -> None:
    """Measure, and print each figure beside its floor."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    if "mass-join" in cases:
        _mass_join(Size(sockets, topics, each), authorize)
    with codes(baseline) as compared:
        if "large-room" in cases:
            for members, goal in ((sockets * 2 // 5, 0.5), (sockets, 0.3)):
                room_costs.large_room(compared, members, seconds or 5, goal)
        if "mass-leave" in cases:
            room_costs.mass_leave(compared, sockets // 2)


def _mass_join(size: Size, authorize: Collection[str]) -> None:
    sockets, topics, _ = size
    title(f"browsers: {size.joins:,} presences on {sockets:,} sockets in {topics:,} topics")
    for factory in authorize:
        if factory == "quick":
            _quick(size)
            _without_repetitions(size)
        else:
            _slow(factory, size)


def _quick(size: Size) -> None:
    with connected("bare", size) as crowd:
        before = ran(crowd.server)
        assert not crowd.step("join")["left"]
        floor_ms = (ran(crowd.server) - before) * 1000 / size.joins
        floor_bytes = resident(crowd.server)
    with Cluster("a") as cluster, connected("quick", size, cluster["a"].socket) as crowd:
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
        wrong = wrong_lists(rest, agent.socket)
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
    with Cluster("a") as cluster, connected(factory, size, cluster["a"].socket) as crowd:
        before = ran(crowd.server)
        joined = crowd.step("joinPatiently")
        assert (joined["left"], joined["timeouts"]) == (0, 0)
        if factory != "bare":
            assert not crowd.step("agree")["left"]
        return (ran(crowd.server) - before) * 1000 / size.joins


def _slow(factory: str, size: Size) -> None:
    with Cluster("a") as cluster, connected(factory, size, cluster["a"].socket) as crowd:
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
    seconds, wrong = joined["seconds"] + agreed["seconds"], wrong_lists(agreed, agent)
    goals = [at_most("wrong", wrong, 0), *([at_most("time", seconds, goal, " s")] if goal else [])]
    measured = f"{seconds:.1f} s, {wrong} wrong lists, {joined['timeouts']:,} timeouts"
    row(figure, measured, "-", *goals)


def _memory(figure: str, used: int, floor: int, goal: int) -> None:
    met = at_most("RSS", used / MIB, goal, " MiB")
    row(figure, f"{used / MIB:.0f} MiB", f"{floor / MIB:.0f} MiB", met, ratio=used / floor)
