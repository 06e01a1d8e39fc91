"""Reads of a replica: visible entries and their positions."""

from discoagent.core.effects import (
    DialOutcome,
    NodeState,
)
from discoagent.core.entry import Entry, Kind
from discoagent.core.index import PART_ENTRIES
from discoagent.core.replica import Replica
from tests.core.cluster import Cluster
from tests.core.vocabulary import (
    UPDATED,
    A,
    B,
    entry,
    record,
)

E1, E2 = entry("1"), entry("2")
E1B = entry("1", b"v2")


class TestReading:
    """Visible entries, and the clocks up to which they are complete."""

    def test_overlays(self, cluster: Cluster, a: Replica) -> None:
        """Suspect and restarting, while they last; never an event."""
        cluster.put("b", E1)
        events = len(cluster.events["a"])
        cluster.kill("b")

        def overlay() -> NodeState | None:
            (shown,) = a.lookup(Kind.SERVICE)
            (found,) = a.find(Kind.SERVICE, "1")
            assert found == shown
            return shown.overlay

        assert overlay() is None

        cluster.wait(3)

        assert overlay() is NodeState.SUSPECT
        assert len(cluster.events["a"]) == events

    def test_positions(self, cluster: Cluster, a: Replica) -> None:
        """The clock up to which each node is shown: 0 during a handover, None for a hidden node."""
        cluster.put("b", E1)

        assert (a.position("a"), a.position("b"), a.position("x")) == ((1, 1), (1, 2), None)
        assert a.vector() == {A: 1, B: 2}

        cluster.kill("b", DialOutcome.REFUSED)
        cluster.start("b", "a", incarnation=2, settled=False)

        assert a.position("b") == (2, 0)

        cluster.kill("b")
        cluster.wait(16)

        assert a.position("b") is None
        assert a.vector() == {A: 1}

    def test_presence_is_a_room_of_its_own(self, cluster: Cluster, alone: Replica) -> None:
        """A topic is never among the services."""
        alice = Entry(Kind.PRESENCE, "room", "alice", b"", b"{}")
        cluster.put("a", alice, E1)

        assert alone.names(Kind.SERVICE) == ["web"]
        assert alone.names(Kind.PRESENCE) == ["room"]
        assert [it.entry for it in alone.lookup(Kind.PRESENCE)] == [alice]

    def test_members(self, cluster: Cluster, a: Replica) -> None:
        """Sorted, with ourselves, each with its record and the number of its instances."""
        cluster.put("b", E1, E2)
        mine, other = a.members(cluster.now)

        assert (mine.replica, mine.endpoint, mine.heard, mine.instances) == (A, "a:1", 0.0, 0)
        assert (other.replica, other.endpoint, other.instances) == (B, "b:1", 2)
        assert other.record == record("b:1")
        assert 0.0 <= other.heard <= 1.25

    def test_settled(self, cluster: Cluster, a: Replica) -> None:
        """False while any present incarnation, our own included, may have more to restore."""
        assert a.settled

        cluster.kill("b", DialOutcome.REFUSED)
        b = cluster.start("b", "a", incarnation=2, settled=False)
        assert (a.settled, b.settled) == (False, False)

        cluster.run("b", cluster.running["b"].settle(UPDATED, cluster.now))
        assert a.settled
        assert b.settled

    def test_a_node_that_is_down_does_not_count_as_unsettled(
        self, cluster: Cluster, a: Replica
    ) -> None:
        """Nothing of it is shown."""
        cluster.kill("b", DialOutcome.REFUSED)
        cluster.start("b", "a", incarnation=2, settled=False)
        cluster.kill("b")
        cluster.wait(5)

        assert a.settled

    def test_names(self, alone: Replica) -> None:
        """The node's id, cluster and endpoint."""
        assert (alone.id, alone.cluster, alone.endpoint) == (A, "home", "a:1")
        assert alone.counters == {}

    def test_steps_since(self, cluster: Cluster, a: Replica) -> None:
        """The changes of a node since a position of this incarnation; None if they are unknown."""
        cluster.put("b", E1)
        cluster.put("b", E1B)
        cluster.put("b", E2)

        told = [a.steps_since("b", (1, clock)) or [] for clock in (2, 3, 4)]
        assert [[event.clock for event in each] for each in told] == [[3, 4], [4], []]
        assert a.steps_since("b", (1, 5)) is None
        assert a.steps_since("b", (2, 2)) is None
        assert a.steps_since("b", (1, 0)) is None
        assert a.steps_since("x", (1, 1)) is None

        cluster.kill("b", DialOutcome.REFUSED)
        cluster.start("b", "a", incarnation=2, settled=False)

        assert a.steps_since("b", (2, 1)) is None

    def test_moved(self, cluster: Cluster, a: Replica) -> None:
        """Each node that came, changed, restarted or went, once."""
        a.moved()
        assert a.moved() == set()

        cluster.put("b", E1)
        assert a.moved() == {"b"}

        cluster.kill("b", DialOutcome.REFUSED)
        cluster.start("b", "a", incarnation=2, settled=False)
        assert a.moved() == {"b"}

        cluster.wait(16)
        assert a.position("b") == (2, 1)
        assert a.moved() == {"b"}


def test_a_long_list_has_full_parts() -> None:
    """Each part costs a turn, also if the entries were registered in the order of their names."""
    cluster = Cluster()
    a = cluster.start("a")
    cluster.put("a", *(entry(f"{number:05}") for number in range(10 * PART_ENTRIES)))

    parts = list(filter(None, a.spread(Kind.SERVICE)))

    assert list(map(len, parts)) == [PART_ENTRIES] * 10
    assert [place for part in parts for place in part] == a.places(Kind.SERVICE)
