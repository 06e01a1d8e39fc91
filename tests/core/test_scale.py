"""The work of a message or a tick grows no faster than the cluster."""

import pytest

from discoagent.core.digest import name_hash
from discoagent.core.entry import ReplicaId
from discoagent.core.limits import Budgets
from discoagent.core.messages import Envelope, Heartbeat, Hello, MemberReport, Standing, Welcome
from discoagent.core.replica import Replica
from discoagent.core.timing import TICK, Timing
from tests.core.vocabulary import calls_of, record

pytestmark = pytest.mark.thorough

FEW, MANY = 100, 400
SLACK = 1.3


class Newcomer:
    """A replica in a cluster of this many nodes, which the first one lists."""

    def __init__(self, size: int) -> None:
        self.now = 100.0
        self.beat = 0
        self.lives = [ReplicaId(f"n{number}", 1) for number in range(size)]
        self.replica = Replica(
            node="a",
            incarnation=1,
            cluster="home",
            record=record(),
            timing=Timing(),
            now=self.now,
            budgets=Budgets(reported_nodes=MANY),
        )
        self.replica.seeds(["n0:1"], self.now)

    def welcome(self) -> None:
        """Receive a Welcome that lists all nodes."""
        told = tuple(
            MemberReport(life, f"{life.node}:1", 3, Standing.ALIVE, 100, 1)
            for life in self.lives[1:]
        )
        answer = Welcome(1, "home", "n0:1", (1, 1), (), 3, told)
        self.replica.receive(Envelope(answer, self.lives[0]), self.now)

    def hellos(self) -> None:
        """Receive a Hello of each node, all with the same view."""
        known = self.replica._members.digests.set
        for life in self.lives:
            hello = Hello(1, "home", f"{life.node}:1", (1, 1), (), 3, known)
            self.replica.receive(Envelope(hello, life), self.now)

    def heartbeats(self) -> None:
        """Receive a heartbeat of each node, all with another view."""
        self.beat += 1
        for life in self.lives:
            beat = Heartbeat(name_hash(life.node), 1, self.beat, 3, 1, 2, 0)
            self.replica.receive(Envelope(beat, None), self.now)

    def silence(self) -> None:
        """Let time pass until all are down."""
        for _ in range(round(20 / TICK)):
            self.now += TICK
            self.replica.tick(self.now)


@pytest.mark.release_only
@pytest.mark.parametrize("what", ["welcome", "hellos", "heartbeats", "silence"])
def test_each_costs_as_much_among_many(what: str) -> None:
    """Among four times as many, four times as much in all."""
    spent = []
    for size in (FEW, MANY):
        newcomer = Newcomer(size)
        for before in ("welcome", "hellos"):
            if before == what:
                break
            getattr(newcomer, before)()
        spent.append(calls_of(getattr(newcomer, what)))

    assert spent[1] < SLACK * spent[0] * MANY / FEW
