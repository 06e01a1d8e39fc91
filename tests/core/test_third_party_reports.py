"""Reports on third nodes: new peers, signs, and news of ourselves."""

from dataclasses import dataclass, replace

import pytest

from discoagent.core.effects import (
    Connect,
    Effect,
    IncarnationTooLow,
    NodeState,
    Send,
    StateChanged,
)
from discoagent.core.entry import ReplicaId
from discoagent.core.failure_detector import FailureDetector
from discoagent.core.greeter import Greeter
from discoagent.core.membership import Membership
from discoagent.core.messages import Hello, MemberReport, Notice, Standing
from discoagent.core.peer import Peer, PendingQuestion
from discoagent.core.sync import Sync
from discoagent.core.third_party_reports import REPORTERS_MAX, ThirdPartyReports
from discoagent.core.timing import TICK
from tests.core.vocabulary import LEFT, A, B, forget, meet

B2 = ReplicaId("b", 2)


@dataclass
class Listener:
    """a, which asked c at 9 and is answered at 10."""

    members: Membership
    detector: FailureDetector
    sync: Sync
    third_party: ThirdPartyReports

    def hears(
        self,
        of: ReplicaId,
        age: float,
        *,
        standing: Standing = Standing.ALIVE,
        endpoint: str = "b:1",
        refused: float = -0.001,
        clock: int = 5,
    ) -> tuple[Peer | None, list[Effect]]:
        """Deliver a report on a node whose third and last beat arrived `age` seconds before."""
        refused_ms = round(refused * 1000)
        told = MemberReport(of, endpoint, clock, standing, round(age * 1000), 3, refused_ms)
        return self.third_party.apply(told, PendingQuestion(1, 9.0, 9.0, "c"), "c", 10.0)


@pytest.fixture
def listener(members: Membership) -> Listener:
    """Return a."""
    members.now_real = 10.0
    detector, handshake, sync = FailureDetector(members), Greeter(members), Sync(members)
    return Listener(members, detector, sync, ThirdPartyReports(members, detector, handshake, sync))


class TestStrangers:
    """Incarnations that were unknown so far."""

    def test_a_node_with_a_recent_beat(self, listener: Listener) -> None:
        """Is met, greeted, and its chain asked for; its age counts from our question."""
        peer, effects = listener.hears(B, 0.5)

        assert peer is not None
        assert effects == [
            Connect("b:1"),
            StateChanged(B, None, NodeState.ALIVE, ""),
            Connect("b:1"),
            Send(("b:1",), Hello(1, "home", "a:1", (1, 1), (), 0)),
        ]
        assert (peer.liveness.alive_at_real, peer.liveness.indirect_at, peer.liveness.beat) == (
            8.5,
            8.5,
            3,
        )
        assert listener.sync.lacking

    def test_a_node_with_an_old_beat_gets_time_to_answer(self, listener: Listener) -> None:
        """Its silence counts from the report, so it is not down before it could answer; our own
        reports state its real age.
        """
        peer, _ = listener.hears(B, 3.5)

        assert peer is not None
        assert (peer.liveness.alive_at_real, peer.liveness.indirect_at) == (5.5, 8.0)

    def test_one_that_was_not(self, listener: Listener) -> None:
        """Is not met: the dead are not passed on."""
        assert listener.hears(B, 4.0) == (None, [])
        assert listener.members.peers == {}

    def test_a_node_that_restarts(self, listener: Listener) -> None:
        """The age does not matter: the node announced its restart, and all peers hold its
        entries.
        """
        peer, effects = listener.hears(B, 9.0, standing=Standing.RESTARTING)

        assert peer is not None
        assert peer.liveness.is_stopping
        assert effects[2] == StateChanged(
            B, NodeState.ALIVE, NodeState.RESTARTING, "c reports that it restarts"
        )
        listener.detector.tick(10.0 + TICK)
        assert peer.state is NodeState.RESTARTING

    def test_a_node_whose_port_refuses(self, listener: Listener) -> None:
        """Its grace counts from the refusal in the report."""
        peer, _ = listener.hears(B, 9.0, standing=Standing.RESTARTING, refused=0.5)

        assert peer is not None
        assert not peer.liveness.is_stopping
        assert (peer.port.refused_at, peer.port.refused_since) == (8.5, 8.5)
        assert peer.state is NodeState.RESTARTING

    def test_a_newer_incarnation(self, listener: Listener) -> None:
        """Takes the place of the former one, where it lived or once that is silent."""
        peer = meet(listener.members, B)

        found, _ = listener.hears(B2, 0.5)

        assert found is peer
        assert peer.replica == B2

    def test_a_namesake(self, listener: Listener) -> None:
        """An incarnation at another endpoint is only passed on while the known one is alive."""
        peer = meet(listener.members, B)

        accepted, (sent,) = listener.hears(B2, 0.5, endpoint="x:1")

        assert accepted is None
        assert isinstance(sent, Send)
        assert (sent.endpoints, type(sent.message)) == (("b:1",), Notice)
        assert peer.replica == B

    def test_one_that_was_forgotten(self, listener: Listener) -> None:
        """Is greeted: only its own word brings it back."""
        members = listener.members
        members.hide(meet(members, B), NodeState.DOWN, LEFT, "it was silent", 9.0)
        forget(members, members.peers["b"])

        peer, effects = listener.hears(B, 0.5)

        assert peer is None
        assert effects == [Connect("b:1"), Send(("b:1",), Hello(1, "home", "a:1", (1, 1), (), 0))]

    def test_an_incarnation_that_is_over(self, listener: Listener) -> None:
        """The reporting peer is behind."""
        meet(listener.members, B2)

        assert listener.hears(B, 0.5) == (None, [])
        assert not listener.sync.lacking


class TestBudget:
    """Reports on more unknown nodes than a node may know by reports alone."""

    def test_reports_of_many_nodes_wait(self, listener: Listener) -> None:
        """They are processed once there is room, except for those of too many reporting nodes."""
        members = listener.members
        members.budgets = replace(members.budgets, reported_nodes=1)
        listener.hears(B, 0.5)
        for number in range(REPORTERS_MAX + 1):
            told = MemberReport(
                ReplicaId(f"n{number}", 1), f"n{number}:1", 1, Standing.ALIVE, 500, 3
            )
            asked = PendingQuestion(1, 9.0, 9.0, f"r{number}")
            listener.third_party.apply(told, asked, f"r{number}", 10.0)
        assert list(members.peers) == ["b"]

        members.budgets = replace(members.budgets, reported_nodes=1_000)
        listener.third_party.apply_deferred(10.1)
        assert len(members.peers) == 1 + REPORTERS_MAX


class TestKnown:
    """Incarnations that are known."""

    def test_a_report_is_evidence(self, listener: Listener) -> None:
        """The report also shows how far the chain has advanced."""
        peer = meet(listener.members, B)

        assert listener.hears(B, 0.5) == (peer, [])
        assert peer.liveness.beat == 3
        assert listener.sync.lacking

    def test_that_it_has_left(self, listener: Listener) -> None:
        """Its farewell was lost. The report is true only if the node is silent."""
        peer = meet(listener.members, B)
        assert listener.hears(B, 60.0, standing=Standing.LEFT) == (None, [])

        peer.liveness.direct_at -= listener.members.timing.down_after
        _, effects = listener.hears(B, 60.0, standing=Standing.LEFT)

        assert peer.state is NodeState.LEFT
        assert StateChanged(B, NodeState.ALIVE, NodeState.LEFT, "it left the cluster") in effects

    def test_that_another_incarnation_has_left(self, listener: Listener) -> None:
        """A report on an earlier incarnation, or on an unknown node, is ignored."""
        peer = meet(listener.members, B2)
        c = ReplicaId("stranger", 1)

        assert listener.hears(B, 0.5, standing=Standing.LEFT) == (None, [])
        assert listener.hears(c, 0.5, standing=Standing.LEFT) == (None, [])
        assert peer.state is NodeState.ALIVE


class TestOurselves:
    """Incarnations of our own name."""

    def test_ours(self, listener: Listener) -> None:
        """Nothing that we do not know better, unless it is more than we ever did."""
        assert listener.hears(A, 0.5, clock=0) == (None, [IncarnationTooLow(1)])
        listener.members.beat = 3
        assert listener.hears(A, 0.5, clock=0, endpoint="a:1") == (None, [])
        assert listener.hears(A, 0.5, clock=1) == (None, [IncarnationTooLow(1)])

    def test_a_copy_that_is_not_ahead_gets_a_hello(self, listener: Listener) -> None:
        listener.members.beat = 3

        assert listener.hears(A, 9.0, clock=0, endpoint="x:1") == (None, [])
        assert listener.hears(A, 0.5, clock=0, endpoint="x:1")[1][0] == Connect("x:1")

    @pytest.mark.parametrize(
        ("age", "endpoint"), [(0.5, "a:1"), (9.0, "x:1")], ids=["at our endpoint", "unheard"]
    )
    def test_our_former_self(self, listener: Listener, age: float, endpoint: str) -> None:
        """It had a better clock: we take a number above its. A fresh sign may be a rival's."""
        _, effects = listener.hears(ReplicaId("a", 7), age, endpoint=endpoint)

        assert effects == [IncarnationTooLow(7, rival=age < 1)]

    def test_a_running_namesake(self, listener: Listener) -> None:
        """A report ends no agent: the namesake gets a Hello, and has to prove itself."""
        _, effects = listener.hears(ReplicaId("a", 7), 0.5, endpoint="x:1")

        assert [type(it) for it in effects] == [Connect, Send]
        assert effects[0] == Connect("x:1")
