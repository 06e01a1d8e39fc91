"""Many private topics in one presence server: a first join, memory, and a restart of the agent.

Each figure is the CPU time or the memory of the server plus that of its agent, and its floor is the
commit of `--baseline`. The goals assume 0.11.0 as that commit. A topic has a watch and a listener.
Joins come one at a time. A restart is clean, and lasts from the signal to the old agent until both
processes are at rest, and the first, the middle and the last topic have had a message and a diff.
It is a single sample, and includes the agent's own stop and start.

`idle` has 10,000 topics without metas in a `PresenceApp` whose sockets are in memory, and 100,000
with today's code alone. `tracked` has 5,000 with one meta each. `door` has 10,000 at the HTTP door.
`rooms` has a change, a broadcast and a new socket without a meta, in rooms of 10 and 400 members.
Its ratios vary by about 2 % even between two servers with the same code.
`crash` kills a sending peer beside 30,000 idle topics. Its figures are those of the server alone,
and its goals assume 0.12.0.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from statistics import fmean, median
from typing import NamedTuple

from tests.benchmarks.kit import release
from tests.benchmarks.kit.light_browsers import EACH, ROOM
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.topic_host import Cost, TopicHost
from tests.releases.running import TODAY, Code

CASES = ("idle", "tracked", "door", "rooms", "crash")
UNITS = {"s": 1, "ms": 1_000, "KiB": 1 / 1_024}
JOIN_SLICE = 250  # joins of one commit before the other has its turn
ROOM_FRAMES = 200  # of one commit before the other has its turn


class Size(NamedTuple):
    """`most`: the topics of the largest server. `look`: the idle seconds that count as rest."""

    topics: int = 10_000
    most: int = 100_000
    rooms: tuple[int, ...] = (10, 400)
    rounds: int = 60
    look: float = 0.25


def main(
    size: Size = Size(),  # noqa: B008 - immutable
    cases: Collection[str] = CASES,
    baseline: str | None = None,
) -> None:
    """Measure, by turns with the commit `baseline` if there is one, and print each figure."""
    with release.codes(baseline) as codes:
        title("private_topics: server + agent" + (f"; the floor is {baseline}" if baseline else ""))
        if "idle" in cases:
            _idle(codes, size)
        if "tracked" in cases:
            with _hosts(codes, size) as hosts:
                _without_goals("tracked", hosts, size.topics // 2, tracked=True)
        if "door" in cases:
            with _hosts(codes, size, door=True) as hosts:
                _without_goals("door", hosts, size.topics)
        for members in size.rooms if "rooms" in cases else ():
            with _hosts(codes, size) as hosts:
                _room(hosts, members, size.rounds)
        if "crash" in cases:
            _crash(codes, size)


@contextmanager
def _hosts(codes: Sequence[Code], size: Size, *, door: bool = False) -> Iterator[list[TopicHost]]:
    with ExitStack() as stack:
        hosts = [stack.enter_context(TopicHost(code, size.look)) for code in codes]
        for host in hosts:
            host.start(door=door)
        yield hosts


def _idle(codes: Sequence[Code], size: Size) -> None:
    topics, most = size.topics, size.most
    with _hosts([TODAY, *codes], size) as (large, *hosts):
        _restarts("a restart without topics", [it.restart() for it in hosts])
        large_empty, *empty = (it.memory() for it in (large, *hosts))
        large.join(most - topics, burst=EACH)
        last, *joins = _joins([large, *hosts], topics)
        _row(f"a first join, up to {topics:,}", joins, "ms", 0.6)
        _row(f"a first join, the last {topics:,} of {most:,}", [last, *joins[1:]], "ms", 0.6)
        memory = _memory(hosts, empty)
        _row(f"memory of a topic, of {topics:,}", memory, "KiB", 0.25)
        memory[:1] = _memory([large], [large_empty])
        _row(f"memory of a topic, of {most:,}", memory, "KiB", 0.25)
        restarts = [it.restart() for it in hosts]
        _restarts(f"a restart with {topics:,}", restarts, 0.1)
        restarts[0] = large.restart()
        _restarts(f"a restart with {most:,} (floor: {topics:,})", restarts, 0.5)
        large.close()
        _row("memory of a topic after the restart", _memory(hosts, empty), "KiB")
        for host in hosts:
            host.message_each()
        _row("memory of a topic after a message in each", _memory(hosts, empty), "KiB")
        _restarts("a restart after a message in each", [it.restart() for it in hosts])


def _crash(codes: Sequence[Code], size: Size) -> None:
    topics, growths, stalls = 3 * size.topics, [], []
    with _hosts(codes, size) as hosts:
        for host in hosts:
            host.join(topics, burst=EACH)
            growth, stall = host.crash_sender()
            growths.append(Cost(growth.server / topics, 0))
            stalls.append(Cost(stall, 0))
    _row(f"a sender's crash beside {topics:,}: growth for each topic", growths, "KiB", 1 / 3)
    _row("the longest pass of the event loop", stalls, "s", 0.5)


def _without_goals(
    case: str, hosts: Sequence[TopicHost], topics: int, *, tracked: bool = False
) -> None:
    empty = [it.memory() for it in hosts]
    _row(f"{case}: a first join, up to {topics:,}", _joins(hosts, topics, tracked=tracked), "ms")
    _row(f"{case}: memory of a topic", _memory(hosts, empty), "KiB")
    _restarts(f"{case}: a restart with {topics:,}", [it.restart() for it in hosts])


def _room(hosts: Sequence[TopicHost], members: int, rounds: int) -> None:
    for host in hosts:
        host.ask("enter", members)
        host.rest()
    count = max(1, min(20, ROOM_FRAMES // members))
    steps = {
        "a change": ("push", count, "update", "presence_diff"),
        "a broadcast": ("push", max(count, 5), "said", "said"),
        "a new socket": ("visit", 10, ROOM),
    }
    costs: dict[tuple[str, TopicHost], list[Cost]] = {}
    for number in range(rounds):
        for figure, (step, times, *arguments) in steps.items():
            for host in hosts[:: -1 if number % 2 else 1]:  # the order must favour neither
                costs.setdefault((figure, host), []).append(host.cost(step, times, *arguments))
    for figure in steps:
        medians = [Cost(*map(median, zip(*costs[figure, it], strict=True))) for it in hosts]
        _row(f"room of {members}: {figure}", medians, "ms", 1)


def _joins(hosts: Sequence[TopicHost], topics: int, *, tracked: bool = False) -> list[Cost]:
    """Return each host's mean for a join. A median would leave the garbage collector out."""
    count = min(topics, JOIN_SLICE)
    turns = [[it.join(count, tracked=tracked) for it in hosts] for _ in range(topics // count)]
    return [Cost(*map(fmean, zip(*it, strict=True))) for it in zip(*turns, strict=True)]


def _memory(hosts: Sequence[TopicHost], empty: Sequence[Cost]) -> list[Cost]:
    return [it.memory().since(before, it.topics) for it, before in zip(hosts, empty, strict=True)]


def _restarts(figure: str, restarts: Sequence[tuple[Cost, int]], goal: float | None = None) -> None:
    notes = [f", {missed:,} missed" for _, missed in restarts]
    _row(figure, [cost for cost, _ in restarts], "s", goal, notes)


def _row(
    figure: str,
    costs: Sequence[Cost],
    unit: str,
    goal: float | None = None,
    notes: Sequence[str] = ("", ""),
) -> None:
    """Print today's cost, beside that of the baseline if there is one."""
    texts = [
        f"{it.server * UNITS[unit]:.2f} + {it.agent * UNITS[unit]:.2f} {unit}{note}"
        for it, note in zip(costs, notes, strict=False)
    ]
    if len(costs) == 1:
        row(figure, texts[0])
        return
    ratio = sum(costs[0]) / sum(costs[1])
    goals = [] if goal is None else [at_most("ratio", ratio, goal)]
    row(figure, texts[0], texts[1], *goals, ratio=ratio)
