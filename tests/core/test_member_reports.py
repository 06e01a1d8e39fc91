"""Member reports: answers to peers and to users."""

from discoagent.core.effects import IncarnationTooLow, NodeState
from discoagent.core.entry import ReplicaId
from discoagent.core.member_reports import member_report, member_reports, views
from discoagent.core.membership import Membership
from discoagent.core.messages import MemberReport, Standing, Welcome
from discoagent.core.timing import Timing
from tests.core.cluster import Cluster
from tests.core.vocabulary import A, B, C, join, meet, snapshot


class TestClockSetBack:
    """An agent whose clock was set back is notified of its former incarnation, and takes a higher
    one.
    """

    def outranked(self, cluster: Cluster) -> list[int]:
        """Start b with a lower incarnation than before; return the incarnations that it is notified
        of.
        """
        cluster.start("b", "a", incarnation=3)
        return [it.incarnation for it in cluster.effects["b"] if isinstance(it, IncarnationTooLow)]

    def test_while_its_former_incarnation_is_present(self, cluster: Cluster) -> None:
        """The agent was restarted at once."""
        cluster.start("a")
        cluster.start("b", "a", incarnation=5)
        cluster.kill("b")

        assert self.outranked(cluster) == [5]

    def test_while_its_former_incarnation_is_down(self, cluster: Cluster) -> None:
        """The host booted without a clock, which took a while."""
        cluster.start("a")
        cluster.start("b", "a", incarnation=5)
        cluster.kill("b")
        cluster.wait(6)

        assert self.outranked(cluster) == [5]

    def test_after_a_lost_greeting(self, cluster: Cluster) -> None:
        """Its peer greeted it first; the notice also comes with the answer to its next question."""
        cluster.start("a")
        cluster.start("b", "a", incarnation=9)
        cluster.wait(1)
        cluster.kill("b")
        cluster.wait(6)
        cluster.lose = lambda by, _to, message: by == "a" and isinstance(message, Welcome)

        assert self.outranked(cluster) == []
        cluster.run("a", cluster.running["a"].join("b:1", cluster.now))
        cluster.wait(8)
        assert IncarnationTooLow(9) in cluster.effects["b"]

    def test_after_its_former_incarnation_was_forgotten(self, cluster: Cluster) -> None:
        """A reaped member is not revived by a lower incarnation."""
        cluster.timing = Timing(forget_after=20)
        cluster.start("a")
        cluster.start("b", "a", incarnation=5)
        cluster.kill("b")
        cluster.wait(26)

        assert cluster.running["a"].members(cluster.now)[1:] == []
        assert self.outranked(cluster) == [5]


class TestAcquaintances:
    """Reports for a peer that asks."""

    def test_ages_are_real_time(self, members: Membership) -> None:
        """The clock that stands still while we sleep is for our own verdicts alone."""
        members.now_real = 100.0
        peer = meet(members, B)
        join(members, peer, snapshot(B))
        peer.liveness.beat = 7
        members.now_real = 160.0

        assert member_report(members, "b", 10.5) == MemberReport(
            B, "b:1", 1, Standing.ALIVE, 60_000, 7
        )

    def test_a_refusal_is_reported_while_it_is_later_than_the_last_sign(
        self, members: Membership
    ) -> None:
        """A refusal from before the last sign is outdated."""
        peer = meet(members, B)
        peer.port.refused_at = 10.5
        told = member_report(members, "b", 11.0)

        assert told is not None
        assert told.refused_ms == 500

        peer.liveness.direct_at = 10.75
        told = member_report(members, "b", 11.0)

        assert told is not None
        assert told.refused_ms == -1

    def test_a_mute_port_is_a_refusal_only_if_there_is_a_grace(self, members: Membership) -> None:
        """Without one, an agent that was stopped for a second would be down for all that ask."""
        peer = meet(members, B)
        peer.port.refused_at, peer.port.is_mute = 10.5, True
        told = member_report(members, "b", 11.0)
        assert told is not None
        assert told.refused_ms == 500

        members.timing = Timing(restart_grace=0)
        told = member_report(members, "b", 11.0)
        assert told is not None
        assert told.refused_ms == -1

    def test_restarting_without_a_refusal_is_a_farewell(self, members: Membership) -> None:
        """A node with a sign after its refusal is reported as alive: otherwise a newcomer
        would wait for the end of its grace.
        """
        peer = meet(members, B)
        members.set_state(peer, NodeState.RESTARTING, "its port refused", 10.0)
        told = member_report(members, "b", 11.0)
        assert told is not None
        assert told.standing is Standing.ALIVE

        peer.liveness.is_stopping = True
        told = member_report(members, "b", 11.0)
        assert told is not None
        assert (told.standing, told.refused_ms) == (Standing.RESTARTING, -1)

    def test_the_reported_members(self, members: Membership) -> None:
        """Present nodes without the asker, unless a newer incarnation of the asker is known."""
        meet(members, ReplicaId("b", 2))
        lost = meet(members, C)
        members.hide(lost, NodeState.DOWN, members.cause("node-down"), "", 10.0)

        def told(by: ReplicaId) -> list[str]:
            return [it.replica.node for it in member_reports(members, by, 10.0)]

        assert told(C) == ["b"]
        assert told(ReplicaId("b", 2)) == []
        assert told(B) == ["b"]
        assert member_report(members, "c", 10.0) is None
        assert member_report(members, "x", 10.0) is None


def test_users_see_all_members(members: Membership) -> None:
    """Also nodes that are down, with the age of their last sign on our own clock."""
    lost = meet(members, B)
    members.hide(lost, NodeState.DOWN, members.cause("node-down"), "silent", 14.0)

    mine, other = views(members, 15.0)

    assert (mine.replica, mine.state) == (A, NodeState.ALIVE)
    assert (other.replica, other.state, other.heard, other.evidence) == (
        B,
        NodeState.DOWN,
        5.0,
        "silent",
    )
