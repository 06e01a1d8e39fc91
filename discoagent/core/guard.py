"""The guard of turns and pauses: instances go out only if enough others remain. Pure.

It is the one-bit algorithm of Burns and Lamport, except that nobody waits for a silent peer: its
instances do not count. `README.md` has the rule and its proof.

The shell calls `Attempt.advance` again and again, and carries out each instruction that it gets.
It runs one attempt at a time, and passes each `SeenBy` to `on_answer`.
"""

from collections.abc import Callable, Generator, Mapping
from dataclasses import dataclass, replace
from itertools import batched
from typing import NamedTuple

from discoagent.core.effects import Effect, NodeState, SeenBy
from discoagent.core.entry import DECIDING, MemberRecord, ReplicaId
from discoagent.core.floor import FloorCheck, Search, Shortfall
from discoagent.core.kept_instances import InstanceReader
from discoagent.core.limits import NUMBER_MAX
from discoagent.core.peer import PRESENT
from discoagent.core.replica import Replica
from discoagent.core.traffic import Rule, RuleMap, Selector

POLL_SECONDS_MIN, POLL_SECONDS_MAX = 0.001, 0.1  # between two looks at the peers
POLL_SECONDS_PER_PEER = 0.000_1  # at least, so that the looks cost little in a large cluster
STAGGER_SECONDS_PER_MEMBER = 0.002  # so that few flags rise together in a cluster of any size
QUESTIONS_PER_STEP = 25


class Demand(NamedTuple):
    """The instances to take out, and the floors by service. A pause has no `at_once`."""

    selector: Selector
    floors: Mapping[str, int] = frozendict()
    at_once: int | None = None


class Rival(NamedTuple):
    """A peer whose flag is up."""

    node: str


class Stalled(NamedTuple):
    """This agent stood still for so long that its peers may have ignored its flag."""

    seconds: float


type Obstacle = Rule | Shortfall | Rival | Stalled
"""Why an attempt has failed. A `Rule` is the turn of another node."""


@dataclass(frozen=True, slots=True)
class Wait:
    """Continue after these seconds. 0 only offers to let other work run."""

    seconds: float = 0.0


@dataclass(frozen=True, slots=True)
class Stagger:
    """Continue after a random time of up to these seconds."""

    seconds: float


@dataclass(frozen=True, slots=True)
class Run:
    """Run these effects."""

    effects: list[Effect]


@dataclass(frozen=True, slots=True)
class Publish:
    """Replace this node's member record."""

    record: MemberRecord


@dataclass(frozen=True, slots=True)
class Change:
    """Begin the turn or the pause now. Continue when each instance of this node has it."""


@dataclass(frozen=True, slots=True)
class Done:
    """The end. Without obstacles, the shell has been told to make the change.

    `is_local`: the obstacles were evident without asking any peer.
    """

    obstacles: list[Obstacle]
    is_local: bool = False


type Instruction = Wait | Stagger | Run | Publish | Change | Done
type _Steps[T] = Generator[Instruction, None, T]


class Attempt:
    """One attempt to take instances out. With `staggers`, it waits before it raises its flag."""

    def __init__(
        self,
        replica: Replica,
        rules: RuleMap,
        reader: InstanceReader,
        demand: Demand,
        *,
        staggers: bool,
    ) -> None:
        self._replica, self._rules, self._demand = replica, rules, demand
        self._floors = FloorCheck(replica, reader, demand.selector, demand.floors)
        self._me, self._staggers = replica.id.node, staggers
        self._asked: dict[int, ReplicaId] = {}  # by the number of the question
        self._positions: dict[str, tuple[int, int]] = {}  # the answers: incarnation and clock
        self._now = self._longest_gap = 0.0
        self._steps = self._run()

    def advance(self, now: float) -> Instruction:
        """Return the next instruction. Do not call it after `Done`."""
        if self._replica.own.record is None:  # this node has left
            return Done([Stalled(0.0)])
        self._longest_gap, self._now = max(self._longest_gap, now - self._now), now
        return next(self._steps)

    def on_answer(self, answer: SeenBy) -> None:
        """Note the clock of a peer that was asked for it."""
        for replica, clock in answer.behind:
            if replica == self._asked.get(answer.number) and clock:  # 0: another one has answered
                self._positions[replica.node] = replica.incarnation, clock

    def _run(self) -> _Steps[None]:
        is_pause = self._demand.at_once is None
        if is_pause and not (yield from _sliced(self._floors.affected_services())):
            yield Change()  # a pause of no usable instance needs no guard
            yield Done([])
        elif obstacles := (yield from self._check(lambda _: True)):
            yield Done(obstacles, is_local=True)
        else:
            if self._staggers:
                yield Stagger(len(self._replica.reached()) * STAGGER_SECONDS_PER_MEMBER)
            obstacles = [*self._excess_turns(), *map(Rival, self._rivals())]
            yield Done(obstacles or (yield from self._decide()))

    def _decide(self) -> _Steps[list[Obstacle]]:
        """Raise the flag, make the change unless there are obstacles, and lower the flag."""
        self._longest_gap = 0.0
        yield self._flag(is_up=True)
        read = yield from self._read_peers()
        for number in self._asked:
            self._replica.forget_seen(number)
        # A rival that was read has raised its flag later, so it has to look at ours.
        obstacles: list[Obstacle] = [
            Rival(it) for it in self._rivals() if it < self._me or it not in read
        ]
        obstacles = obstacles or (yield from self._check(read.__contains__))
        if not obstacles and self._longest_gap > self._replica.timing.suspect_after:
            obstacles = [Stalled(self._longest_gap)]
        if not obstacles:
            yield Change()
        yield self._flag(is_up=False)
        return obstacles

    def _flag(self, *, is_up: bool) -> Publish:
        record = self._replica.own.record
        assert record is not None
        others = tuple(it for it in record.features if it != DECIDING)
        return Publish(replace(record, features=(*others, DECIDING) if is_up else others))

    def _rivals(self) -> list[str]:
        peers = filter(None, map(self._replica.peer, self._replica.nodes_with(DECIDING)))
        return sorted(it.replica.node for it in peers if it.state in PRESENT)

    # ---- reading the peers

    def _read_peers(self) -> _Steps[set[str]]:
        """Return the nodes whose present state is known here, and has no flag."""
        read, unread = {self._me}, (yield from self._ask_for_clocks())
        waited, interval = 0.0, POLL_SECONDS_MIN
        while True:
            read.update(filter(self._is_read, unread))
            unread -= read
            is_over = waited >= self._replica.timing.down_after
            if is_over or not any(self._state(it) is NodeState.ALIVE for it in unread):
                return read
            if any(it < self._me for it in self._rivals()):
                return read
            # The waits are added up, so that a short stall of this agent does not end them.
            seconds = max(interval, len(unread) * POLL_SECONDS_PER_PEER)
            yield Wait(seconds)
            waited, interval = waited + seconds, min(interval * 1.5, POLL_SECONDS_MAX)

    def _ask_for_clocks(self) -> _Steps[set[str]]:
        """Ask each present peer for a clock that it cannot have: it answers with its own."""
        nodes = set(self._replica.reached().values()) - {self._me}
        for some in batched(sorted(nodes), QUESTIONS_PER_STEP, strict=False):
            effects: list[Effect] = []
            for peer in filter(None, map(self._replica.peer, some)):
                goal, node = {peer.replica: NUMBER_MAX}, peer.replica.node
                number, _, sending = self._replica.ask_seen(goal, 0, self._now, [node])
                self._asked[number] = peer.replica
                effects += sending
            yield Run(effects)
            yield Wait()
        return nodes

    def _is_read(self, node: str) -> bool:
        goal = self._positions.get(node)
        if goal is None or (peer := self._replica.peer(node)) is None:
            return False
        incarnation, clock = self._replica.position(node) or (0, 0)
        if incarnation != goal[0] or clock < goal[1]:
            return False
        return DECIDING not in peer.features and self._rules.feature in peer.features

    def _state(self, node: str) -> NodeState | None:
        peer = self._replica.peer(node)
        return peer and peer.state

    # ---- the floor and the pace

    def _check(self, is_read: Callable[[str], bool]) -> _Steps[list[Obstacle]]:
        """Return what is in the way, if only the instances of these nodes are known."""
        if turns := self._excess_turns():
            return [*turns]
        services = yield from _sliced(self._floors.affected_services())
        shortfalls = yield from _sliced(self._floors.shortfalls(services, self._counts(is_read)))
        if shortfalls and self._demand.at_once is not None:
            return [*shortfalls, *self._other_turns()]  # their instances may be what is missing
        return [*shortfalls, *self._excess_turns()]

    def _counts(self, is_read: Callable[[str], bool]) -> Callable[[str], bool]:
        """Return the test for a node whose instances count."""
        if self._demand.at_once is None:  # a node that is down shows only kept instances
            return lambda node: is_read(node) or self._state(node) is NodeState.DOWN
        # A host with a turn has not settled yet.
        return lambda node: (
            is_read(node) and node not in self._rules.turns and self._state(node) in PRESENT
        )

    def _other_turns(self) -> list[Rule]:
        return [rule for node, rule in self._rules.turns.items() if node != self._me]

    def _excess_turns(self) -> list[Rule]:
        """Return the turns of other nodes, if the pace allows no further one."""
        turns, at_once = self._other_turns(), self._demand.at_once
        return turns if at_once is not None and len(turns) >= at_once else []


def _sliced[T](search: Search[T]) -> _Steps[T]:
    while True:
        try:
            next(search)
        except StopIteration as end:
            result: T = end.value
            return result
        yield Wait()
