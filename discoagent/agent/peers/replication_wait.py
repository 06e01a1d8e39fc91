"""Waiting for replication: asks peers in rounds, until enough have certain changes.

A question may be lost (a broken connection, a restarted peer), so the peers that have not confirmed
everything are asked again in each round. Answers to earlier rounds count too, because those of a
far peer always arrive after their round. A peer that is down or has left is no longer waited for.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from functools import partial

from discoagent.agent.driver import Driver
from discoagent.agent.local_api import operations
from discoagent.agent.local_api.replies import Caller, Handlers, Replies
from discoagent.core.effects import SeenBy
from discoagent.core.entry import ReplicaId

ROUND = 1.0  # seconds for a peer to reach the clocks, before it is asked again
LATE = 0.5  # seconds added for its answer, because it checks the clocks at its ticks
ROUNDS_KEPT = 6  # whose answers count; the replica drops older questions anyway


@dataclass(slots=True, eq=False)
class ReplicationQuestion:
    """A question, and the answers so far.

    - `need`: the number of peers that must confirm; None: all.
    - `nodes`: the peers that were asked first, sorted; `here`: those that are still present.
    - `seen`: the seconds after which each peer had confirmed everything.
    - `behind`: for each other peer, the number of missing steps by node, as of its last answer.
    """

    goals: dict[ReplicaId, int]
    need: int | None
    began: float
    end: float
    there: Callable[[], bool]
    then: Callable[["ReplicationQuestion"], None]
    nodes: tuple[str, ...] = ()
    here: frozenset[str] = frozenset()
    seen: dict[str, float] = field(default_factory=dict)
    behind: dict[str, dict[str, int]] = field(default_factory=dict)
    numbers: list[int] = field(default_factory=list)  # of the last rounds, in order
    until: float = 0.0  # when this round ends
    waiting: set[str] = field(default_factory=set)  # the peers that have not answered in this round
    timer: asyncio.TimerHandle | None = None

    @property
    def missing(self) -> list[str]:
        """The peers that have not confirmed everything, sorted."""
        return [node for node in self.nodes if node not in self.seen]

    @property
    def decided(self) -> bool:
        """True if enough peers have confirmed, or if there are too few peers."""
        need = len(self.nodes) if self.need is None else self.need
        return not len(self.seen) < need <= len(self.nodes)

    def standing(self, node: str) -> tuple[str, dict[str, int]]:
        """Return the state of a peer: same, behind (with the missing steps by node) or silent."""
        if node in self.seen:
            return "same", {}
        lacking = self.behind.get(node)
        return ("silent", {}) if lacking is None else ("behind", lacking)

    def take(self, effect: SeenBy, now: float) -> None:
        """Process one answer, which may belong to an earlier round."""
        lacking = {
            replica.node: self.goals[replica] - held
            for replica, held in effect.behind
            if replica in self.goals
        }
        if lacking:
            self.behind[effect.node] = lacking
        else:
            self.seen.setdefault(effect.node, now - self.began)
        if not lacking or effect.number == self.numbers[-1]:
            self.waiting.discard(effect.node)


class ReplicationWait:
    """Asks peers for acknowledgements on behalf of applications."""

    def __init__(
        self,
        *,
        loop: asyncio.AbstractEventLoop,
        driver: Driver,
    ) -> None:
        self._loop = loop
        self._driver = driver
        self._replica = driver.replica
        self._now = driver.now
        self._asked: dict[int, ReplicationQuestion] = {}

    def handlers(self, replies: Replies) -> Handlers:
        """Return the handler of each operation."""
        return {
            operations.SeenCall: partial(self._seen, replies),
            operations.ConvergedCall: partial(self._converged, replies),
        }

    def _seen(self, replies: Replies, caller: Caller, call: operations.SeenCall) -> None:
        def answer(found: ReplicationQuestion) -> None:
            seen = [[node, took * 1000] for node, took in sorted(found.seen.items())]
            replies.answer(caller, {"seen": seen, "missing": found.missing})

        is_waiting = partial(replies.is_waiting, caller)
        self.ask_own(call.nodes, call.wait_ms / 1000, is_waiting, answer)

    def _converged(self, replies: Replies, caller: Caller, call: operations.ConvergedCall) -> None:
        def answer(found: ReplicationQuestion) -> None:
            nodes = [[node, *found.standing(node)] for node in sorted(found.here)]
            replies.answer(caller, {"nodes": nodes, **replies.quality()})

        is_waiting = partial(replies.is_waiting, caller)
        self.ask_all(call.wait_ms / 1000, is_waiting, answer)

    def ask_own(
        self,
        need: int | None,
        seconds: float,
        there: Callable[[], bool],
        then: Callable[[ReplicationQuestion], None],
    ) -> None:
        """Wait until peers have all changes that this node has made so far.

        `then` is called once: when `need` peers have confirmed (None: all that are present), when
        there are fewer peers, or when the time is over. `there` returns whether the client is still
        connected.
        """
        goals = {self._replica.id: self._replica.own.clock}
        self._begin(goals, need, seconds, there, then, patience=min(ROUND, seconds))

    def ask_all(
        self, seconds: float, there: Callable[[], bool], then: Callable[[ReplicationQuestion], None]
    ) -> None:
        """Wait until all peers have everything that is visible here.

        The first round gets the current state of each peer, so that every answer counts.
        """
        self._begin(self._replica.vector(), None, seconds, there, then, patience=0.0)

    def answered(self, effect: SeenBy) -> None:
        """Process the answer of one peer."""
        question = self._asked.get(effect.number)
        if question is None:
            return
        now = self._now()
        question.take(effect, now)
        if question.decided:
            self._conclude(question)
        elif not question.waiting:
            self._look_at(question, max(question.until - now, 0.0))

    def close(self) -> None:
        """Drop all questions."""
        for question in self._asked.values():
            if question.timer is not None:
                question.timer.cancel()
        self._asked.clear()

    def _begin(
        self,
        goals: Mapping[ReplicaId, int],
        need: int | None,
        seconds: float,
        there: Callable[[], bool],
        then: Callable[[ReplicationQuestion], None],
        *,
        patience: float,
    ) -> None:
        now = self._now()
        question = ReplicationQuestion(dict(goals), need, now, now + seconds, there, then)
        self._ask(question, None, patience, now)
        question.nodes = tuple(sorted(question.here))
        if question.decided:
            self._conclude(question)

    def _ask(
        self,
        question: ReplicationQuestion,
        nodes: Collection[str] | None,
        patience: float,
        now: float,
    ) -> None:
        """Begin a round with these peers, or with all."""
        number, asked = self._driver.ask_seen(question.goals, patience, nodes)
        question.numbers.append(number)
        question.waiting = set(asked)
        question.here = frozenset(asked) | (question.here & question.seen.keys())
        question.until = now + patience
        self._asked[number] = question
        self._look_at(question, min(patience + LATE, question.end - now))

    def _look_at(self, question: ReplicationQuestion, seconds: float) -> None:
        if question.timer is not None:
            question.timer.cancel()
        question.timer = self._loop.call_later(seconds, self._round_over, question)

    def _round_over(self, question: ReplicationQuestion) -> None:
        now = self._now()
        left = question.end - now
        if left <= 0 or not question.there():
            self._conclude(question)
            return
        self._forget(question, keep=ROUNDS_KEPT - 1)
        vector = self._replica.vector()
        question.goals = {it: clock for it, clock in question.goals.items() if it in vector}
        self._ask(question, question.missing, min(ROUND, left), now)
        if not question.waiting:
            self._conclude(question)

    def _forget(self, question: ReplicationQuestion, *, keep: int = 0) -> None:
        """Ignore further answers, except those to the last `keep` rounds."""
        while len(question.numbers) > keep:
            number = question.numbers.pop(0)
            self._asked.pop(number, None)
            self._replica.forget_seen(number)

    def _conclude(self, question: ReplicationQuestion) -> None:
        if question.timer is not None:
            question.timer.cancel()
        self._forget(question)
        question.then(question)
