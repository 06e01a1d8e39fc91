"""A node that restarts again and again leaves nothing behind but its present incarnation."""

import gc
from functools import partial
from types import FunctionType, MethodType, ModuleType

import pytest

from discoagent.core import ring
from discoagent.core.effects import NodeState
from discoagent.core.entry import Kind, ReplicaId
from discoagent.core.messages import DeltaMessage, Envelope, Farewell, Heartbeat, Hello, Parting
from discoagent.core.replica import Replica
from discoagent.core.timing import TICK, Timing
from tests.core.vocabulary import REGISTERED, calls_of, chain_of, entry, member, record
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

E1 = entry("1")
PLACES = 150  # dead places of our own chain wait so long until they are packed


def reachable(root: object) -> int:
    """Return how many objects hang on this one, code and types left out."""
    seen = {id(root): root}
    ends = (type, ModuleType, FunctionType, MethodType)
    front = [root]
    while front:
        found = [it for it in gc.get_referents(*front) if not isinstance(it, ends)]
        front = []
        for it in found:
            if id(it) not in seen:
                seen[id(it)] = it
                front.append(it)
    return len(seen)


def lookups(replica: Replica) -> None:
    """Look everything up, and one instance."""
    list(replica.lookup(Kind.SERVICE))
    replica.find(Kind.SERVICE, "1", "web", "b")


class Restarter:
    """b, which restarts every few ticks: after a kill, after a farewell, or after it was down."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._now = 100.0

    def live(self, incarnation: int) -> None:
        """Start an incarnation, register, and end it in one of the ways."""
        life = ReplicaId("b", incarnation)
        self._say(life, Hello(1, "home", "b:1", (1, 1), (), 3))
        steps = ((it, REGISTERED) for it in (member(), E1, entry("2", b"v%d" % incarnation)))
        delta = chain_of(*steps, replica=life).delta_since(0)
        assert delta is not None
        self._say(life, DeltaMessage((delta,)))
        hash_of_b = self._replica._members.peers["b"].node.hash
        self._say(None, Heartbeat(hash_of_b, incarnation, 1, 3, 0, 0, 0))
        self._replica.tick(self._now)
        if incarnation % 3 == 0:
            self._say(life, Farewell(Parting.RESTART))
        if incarnation % 100 == 0:
            self._silence(life)

    def _silence(self, life: ReplicaId) -> None:
        """Be silent until it is down, and let it be forgotten."""
        replica = self._replica
        while replica._members.peers["b"].state is not NodeState.DOWN:
            self._now += TICK
            replica.tick(self._now)
        replica.forget("b", replica._members.cause("node-forgotten"), self._now)
        self._now += TICK
        replica.tick(self._now)
        replica.flush(self._now)

    def _say(self, by: ReplicaId | None, message: object) -> None:
        self._now += TICK / 4
        self._replica.receive(Envelope(message, by), self._now)  # type: ignore[arg-type]


@pytest.mark.parametrize("incarnations", [2_105, in_soak(10_205)])
def test_memory_and_the_cost_of_reading_stay_flat(
    monkeypatch: pytest.MonkeyPatch, incarnations: int
) -> None:
    """After a few incarnations, and after thousands."""
    monkeypatch.setattr(ring, "RING_STEPS_MIN", 1)  # our own ring fills up, once
    replica = Replica(
        node="a", incarnation=1, cluster="home", record=record(), timing=Timing(), now=100.0
    )
    restarter = Restarter(replica)
    figures = []
    first = 1
    for last in (305, incarnations):
        for incarnation in range(first, last + 1):
            restarter.live(incarnation)
        first = last + 1
        figures.append((reachable(replica), calls_of(partial(lookups, replica))))

    (few, work), (many, the_same) = figures
    assert many < few + PLACES
    assert work == the_same
    assert [it.entry.id for it in replica.lookup(Kind.SERVICE)] == ["1", "2"]
