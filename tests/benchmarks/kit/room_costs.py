"""The cases of `browsers` that compare today's server and agent with those of another commit."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from statistics import median
from typing import Any, NamedTuple

from tests.agent.harness import AgentProcess, scratch_directory, start_agent
from tests.benchmarks.kit.processes import ran
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.tabs import Crowd, Size, connected, wrong_lists
from tests.releases.running import Code

CHANGES_PER_SECOND = 20
ROUNDS = 3  # in which the two commits take turns
BROADCASTS = 20
SMALL_ROOM = 10


class Cost(NamedTuple):
    """The CPU time for one operation, and the diffs that all clients got for it."""

    server_ms: float
    agent_ms: float
    diffs: float


class Meter:
    """Measures consecutive steps of a crowd, and verifies all lists after each."""

    def __init__(self, crowd: Crowd, agent: AgentProcess) -> None:
        self._crowd, self._agent = crowd, agent
        self._diffs = 0

    def cost(self, operations: int, step: str, *arguments: float) -> Cost:
        """Run a step of `tabs.js` that consists of this many operations."""
        began = {pid: ran(pid) for pid in (self._crowd.server, self._agent.pid)}
        result: Any = self._crowd.step(step, *arguments)
        if "expected" not in result:
            result = self._crowd.step("agree")
        server, agent = ((ran(pid) - it) * 1000 / operations for pid, it in began.items())
        assert (wrong_lists(result, self._agent.socket), result["timeouts"]) == (0, 0)
        diffs, self._diffs = result["diffs"] - self._diffs, result["diffs"]
        return Cost(server, agent, diffs / operations)


def large_room(codes: Sequence[Code], members: int, seconds: float, goal: float) -> None:
    """Fill one room, change its members at a steady rate, and broadcast to it."""
    title(f"browsers: {CHANGES_PER_SECOND} changes a second in a room of {members:,}")
    pairs = max(1, round(seconds * CHANGES_PER_SECOND / 2))
    changes, messages = [], []
    with ExitStack() as stack:
        meters = [stack.enter_context(_metered(it, "chat", Size(members, 1, 1))) for it in codes]
        joins = [[it.cost(members, "joinPatiently") for it in meters]]
        for _ in range(ROUNDS):
            changes.append(
                [it.cost(2 * pairs, "churn", pairs, CHANGES_PER_SECOND) for it in meters]
            )
            messages.append([it.cost(BROADCASTS, "broadcast", BROADCASTS) for it in meters])
    _compare("the server, CPU time for a join", joins, "server_ms")
    _compare("the server, CPU time for a change", changes, "server_ms", goal)
    _compare("diffs for a change", changes, "diffs")
    _compare("the server, CPU time for a broadcast", messages, "server_ms", 1)


def mass_leave(codes: Sequence[Code], sockets: int) -> None:
    """Fill many small rooms, and close half of the sockets at once."""
    size = Size(sockets, sockets, SMALL_ROOM)
    title(f"browsers: half of {sockets:,} sockets close, each in {size.each} rooms of {SMALL_ROOM}")
    joins, leaves = [], []
    for _ in range(ROUNDS):
        with ExitStack() as stack:
            meters = [stack.enter_context(_metered(it, "quick", size)) for it in codes]
            joins.append([it.cost(size.joins, "joinPatiently") for it in meters])
            leaves.append([it.cost(size.joins // 2, "halve") for it in meters])
    _compare("the server, CPU time for a join", joins, "server_ms", 1)
    _compare("the server, CPU time for a leave", leaves, "server_ms", 0.7)
    _compare("the agent, CPU time for a leave", leaves, "agent_ms")
    _compare("diffs for a leave", leaves, "diffs")


@contextmanager
def _metered(code: Code, factory: str, size: Size) -> Iterator[Meter]:
    with (
        scratch_directory() as directory,
        start_agent(directory, tree=code.root) as agent,
        connected(factory, size, agent.socket, code, compress=False) as crowd,
    ):
        yield Meter(crowd, agent)


def _compare(figure: str, rounds: list[list[Cost]], field: str, goal: float | None = None) -> None:
    """Print today's median of a field, beside that of the baseline if there is one."""
    values = [median(getattr(it, field) for it in costs) for costs in zip(*rounds, strict=True)]
    unit = " ms" if field.endswith("_ms") else ""
    texts = [f"{it:.2f}{unit}" for it in values]
    if len(values) == 1:
        row(figure, texts[0])
        return
    ratio = values[0] / values[1]
    goals = [] if goal is None else [at_most("ratio", ratio, goal)]
    row(figure, texts[0], texts[1], *goals, ratio=ratio)
