"""The failure detector: signs, evidence, and the verdict after silence."""

from discoagent.core.effects import (
    Connect,
    Dial,
    DialOutcome,
    Disconnect,
    Effect,
    NodeState,
    Redial,
    Send,
    StateChanged,
)
from discoagent.core.entry import Cause, ReplicaId
from discoagent.core.failure_detector import FailureDetector
from discoagent.core.membership import Membership
from discoagent.core.messages import Heartbeat, MemberReport, Standing
from discoagent.core.peer import WITNESS_REPORTS_MAX, Peer, PendingQuestion
from discoagent.core.timing import LONG_CONNECT_TIMEOUT, Timing
from tests.core.vocabulary import B, added, entry, refuses, removed

E1 = entry("1")
OPEN, REFUSED, MUTE, SILENT = DialOutcome
STAYS_MUTE = "its port accepts connections and sends nothing"


def beat(number: int) -> Heartbeat:
    """Return a heartbeat, of which the detector reads the number alone."""
    return Heartbeat(0, 1, number, 0, 0, 0, 0)


def told(number: int, age: float, refused: float | None = None) -> MemberReport:
    """Return another node's report on b: its last beat with the age, or a refusal."""
    refused_ms = -1 if refused is None else round(refused * 1000)
    return MemberReport(B, "b:1", 2, Standing.ALIVE, round(age * 1000), number, refused_ms)


def asked(at: float) -> PendingQuestion:
    """Return a question that was put at that time."""
    return PendingQuestion(1, at, at, "c")


def changed(before: NodeState, after: NodeState, evidence: str, of: ReplicaId = B) -> StateChanged:
    """Return the effect that reports a verdict."""
    return StateChanged(of, before, after, evidence)


def forget_requests(effects: list[Effect]) -> list[Effect]:
    """Return the effects but questions and dials."""
    return [it for it in effects if not isinstance(it, Send | Dial | Redial)]


def down(before: NodeState, evidence: str) -> list[Effect]:
    """Return the effects of b's end."""
    gone = removed("b", E1, Cause("node-down", b"", 0))
    return [gone, changed(before, NodeState.DOWN, evidence), Disconnect("b:1")]


class TestSigns:
    """A beat that was not known before, and nothing else."""

    def test_a_new_beat(self, members: Membership, detector: FailureDetector, b: Peer) -> None:
        """Silence counts on the protocol clock; reports to peers use real time."""
        members.now_real = 500.0

        assert detector.on_heartbeat(b, beat(7), 12.0) == []
        assert (b.liveness.beat, b.liveness.direct_at, b.liveness.alive_at_real) == (7, 12.0, 500.0)

    def test_a_known_one(self, detector: FailureDetector, b: Peer) -> None:
        """Or an older one: late, and no sign."""
        detector.on_heartbeat(b, beat(7), 12.0)

        assert detector.on_heartbeat(b, beat(7), 13.0) is None
        assert detector.on_heartbeat(b, beat(6), 13.0) is None
        assert b.liveness.direct_at == 12.0

    def test_after_a_farewell(self, detector: FailureDetector, b: Peer) -> None:
        """A later beat of that incarnation was merely delayed."""
        detector.on_farewell(b, 11.0)

        assert detector.on_heartbeat(b, beat(7), 11.1) is None
        assert b.state is NodeState.RESTARTING

    def test_of_a_node_that_left(
        self, members: Membership, detector: FailureDetector, b: Peer
    ) -> None:
        """Neither a heartbeat nor a report revives it."""
        members.leave(b, members.cause("node-left"), 11.0)

        assert detector.on_heartbeat(b, beat(7), 11.1) is None
        assert detector.on_report(b, told(8, 0.1), asked(11.0), "c", 11.1) == []
        assert b.state is NodeState.LEFT

    def test_a_beat_ends_a_suspicion(self, detector: FailureDetector, b: Peer) -> None:
        """At once, not at the next tick."""
        detector.tick(12.5)

        assert detector.on_heartbeat(b, beat(1), 12.6) == [
            changed(NodeState.SUSPECT, NodeState.ALIVE, "no longer silent")
        ]

    def test_a_beat_brings_back_a_node_that_was_down(
        self, detector: FailureDetector, b: Peer
    ) -> None:
        """Its entries come back, for they were there all the time."""
        detector.tick(14.5)

        assert detector.on_heartbeat(b, beat(1), 15.0) == [
            Connect("b:1"),
            added("b", E1, Cause("node-returned", b"", 0)),
            changed(NodeState.DOWN, NodeState.ALIVE, "its heartbeat arrived"),
        ]

    def test_the_age_in_a_report_counts_from_the_question(
        self, members: Membership, detector: FailureDetector, b: Peer
    ) -> None:
        """Not from the answer, or a dead host would live as long as it is talked about."""
        detector.tick(12.5)
        members.now_real = 13.5

        effects = detector.on_report(b, told(1, 1.0), asked(12.5), "c", 13.4)

        assert effects == [changed(NodeState.SUSPECT, NodeState.ALIVE, "no longer silent")]
        assert (b.liveness.indirect_at, b.liveness.alive_at_real, b.liveness.beat) == (
            11.5,
            11.5,
            1,
        )

    def test_a_report_of_a_known_beat_is_no_sign(self, detector: FailureDetector, b: Peer) -> None:
        """However young the reported beat is: thus reports cannot revive a node in a circle."""
        detector.on_heartbeat(b, beat(5), 10.0)
        detector.tick(12.5)

        assert detector.on_report(b, told(5, 0.1), asked(12.5), "c", 12.6) == []
        assert (b.state, b.liveness.alive_at) == (NodeState.SUSPECT, 10.0)

    def test_an_old_report_revives_no_node(self, detector: FailureDetector, b: Peer) -> None:
        """The reported beat was new but too old; a younger one revives the node."""
        detector.tick(14.5)

        assert detector.on_report(b, told(1, 3.0), asked(14.5), "c", 14.6) == []
        assert b.state is NodeState.DOWN
        assert detector.on_report(b, told(2, 1.0), asked(14.5), "c", 14.6)[-1] == changed(
            NodeState.DOWN, NodeState.ALIVE, "c received its heartbeat 1.0 s before"
        )

    def test_testimony_is_bounded(self, detector: FailureDetector, b: Peer) -> None:
        """A few tellers are remembered, the latest."""
        for number in range(WITNESS_REPORTS_MAX + 2):
            detector.on_report(b, told(0, 1.0), asked(10.0), f"t{number}", 10.1)

        assert len(b.liveness.witness_reports) == WITNESS_REPORTS_MAX
        assert "t0" not in [it.witness for it in b.liveness.witness_reports]


class TestSilence:
    """Alive -> suspect -> down, and no further."""

    def test_verdicts(self, detector: FailureDetector, b: Peer) -> None:
        """The verdict follows the time since the last sign, direct or reported."""
        assert forget_requests(detector.tick(12.0)) == []
        assert forget_requests(detector.tick(12.25)) == [
            changed(NodeState.ALIVE, NodeState.SUSPECT, "silent for 2.2 s")
        ]
        assert forget_requests(detector.tick(14.0)) == []
        assert forget_requests(detector.tick(14.25)) == down(
            NodeState.SUSPECT, "silent for 4.2 s, here and at all peers that were asked"
        )
        assert b.node.hidden

    def test_forgotten_at_last(
        self, members: Membership, detector: FailureDetector, b: Peer
    ) -> None:
        """Long after."""
        detector.tick(14.25)
        later = 14.25 + members.timing.forget_after

        assert members.peers == {"b": b}
        detector.tick(later)
        assert members.peers == {"b": b}
        assert detector.tick(later + 1) == [
            changed(NodeState.DOWN, NodeState.FORGOTTEN, "it was down for forget_after"),
            Disconnect("b:1"),
        ]
        assert members.peers == {}

    def test_our_own_pause_counts_as_no_peer_s_silence(
        self, detector: FailureDetector, b: Peer
    ) -> None:
        """All silence is counted from the end of the pause; reports and dials from before it are
        void.
        """
        detector.dialler.on_link_down("b:1", 13.9)
        detector.on_pause(14.0)

        assert b.liveness.direct_at == 14.0
        assert forget_requests(detector.tick(14.25)) == []
        assert detector.on_report(b, told(9, 0.1), asked(13.9), "c", 14.1) == []
        assert b.liveness.beat == 0
        assert detector.on_dial_outcome("b:1", REFUSED, 14.1) == (False, [])
        assert b.state is NodeState.ALIVE
        assert detector.dialler.on_link_down("b:1", 14.2) == [Dial("b:1", LONG_CONNECT_TIMEOUT)]
        detector.on_pause(14.3)
        assert detector.dialler.on_link_down("b:1", 14.4) == [Dial("b:1", LONG_CONNECT_TIMEOUT)]

    def test_a_second_pause_without_a_sign(
        self, members: Membership, detector: FailureDetector, b: Peer
    ) -> None:
        """Only the first one restarts the silence of a dead host."""
        for at, silent_since in ((12.0, 12.0), (14.0, 12.0), (16.0, 12.0)):
            members.now_real = 10 * at
            detector.on_pause(at)
            assert b.liveness.direct_at == silent_since

        detector.on_heartbeat(b, beat(1), 16.0)
        members.now_real = 170.0
        detector.on_pause(17.0)
        assert b.liveness.direct_at == 17.0

    def test_a_pause_is_no_sign_of_one_that_is_down(
        self, members: Membership, detector: FailureDetector, b: Peer
    ) -> None:
        """An old report does not bring it back."""
        detector.tick(14.5)
        detector.on_pause(15.0)

        assert detector.on_report(b, told(1, 3.0), asked(15.0), "c", 15.1) == []
        assert b.state is NodeState.DOWN


class TestGone:
    """An agent that ended while its host still runs: restarting, then down after the grace."""

    def test_a_farewell(self, detector: FailureDetector, b: Peer) -> None:
        """Its entries stay for the grace, whatever else is seen or not."""
        assert detector.on_farewell(b, 11.0) == [
            changed(NodeState.ALIVE, NodeState.RESTARTING, "it announced a restart")
        ]
        assert forget_requests(detector.tick(26.0)) == []
        assert forget_requests(detector.tick(26.25)) == down(
            NodeState.RESTARTING, "it announced a restart, and did not return"
        )
        assert detector.on_farewell(b, 27.0) == []

    def test_without_grace(self, members: Membership, detector: FailureDetector, b: Peer) -> None:
        """A farewell is an end then, and a refusal no more than silence, unless it is one."""
        members.timing = Timing(restart_grace=0)

        assert detector.on_farewell(b, 11.0) == down(
            NodeState.ALIVE, "it announced a stop, and restart_grace is 0"
        )

    def test_its_port_refuses(self, detector: FailureDetector, b: Peer) -> None:
        """Each refusal holds until the next; the grace counts from the first one."""
        assert refuses(detector, 10.5) == [
            changed(NodeState.ALIVE, NodeState.RESTARTING, "its port refuses connections")
        ]
        for at in range(11, 25):
            assert refuses(detector, float(at)) == []
        assert forget_requests(detector.tick(25.5)) == []
        assert forget_requests(detector.tick(25.75)) == down(
            NodeState.RESTARTING, "its port refuses connections, silent for 15.8 s"
        )

    def test_then_nothing_answers(self, detector: FailureDetector, b: Peer) -> None:
        """The host died after its agent: that long after the last refusal."""
        refuses(detector, 10.5)
        refuses(detector, 12.0)

        assert b.state is NodeState.RESTARTING
        assert refuses(detector, 14.0, SILENT) == []
        assert forget_requests(detector.tick(16.0)) == []
        assert forget_requests(detector.tick(16.25)) == down(
            NodeState.RESTARTING, "its port refused, then nothing answered: its host is gone"
        )

    def test_a_farewell_then_refusals_then_nothing(
        self, detector: FailureDetector, b: Peer
    ) -> None:
        """A host that is switched off: sooner than the whole grace."""
        detector.on_farewell(b, 11.0)
        refuses(detector, 11.5)

        assert b.state is NodeState.RESTARTING
        assert refuses(detector, 13.5, SILENT) == []
        assert forget_requests(detector.tick(15.5)) == []
        assert forget_requests(detector.tick(15.75)) == down(
            NodeState.RESTARTING, "its port refused, then nothing answered: its host is gone"
        )

    def test_a_port_that_accepts_and_stays_mute(self, detector: FailureDetector, b: Peer) -> None:
        """A stopped process: its kernel answers for it. Its grace counts from its silence."""
        assert refuses(detector, 11.0, MUTE) == [
            changed(NodeState.ALIVE, NodeState.RESTARTING, STAYS_MUTE)
        ]
        for at in (14.0, 17.0, 20.0, 23.0, 26.0):
            assert refuses(detector, at, MUTE) == []
        assert b.port.is_mute
        *verdict, disconnect = down(NodeState.RESTARTING, f"{STAYS_MUTE}, silent for 19.0 s")
        assert refuses(detector, 29.0, MUTE) == verdict
        assert detector.on_dial_outcome("b:1", MUTE, 31.0) == (False, [])
        assert detector.on_dial_outcome("b:1", REFUSED, 33.0) == (False, [disconnect])

    def test_mute_without_grace_is_silence(
        self, members: Membership, detector: FailureDetector, b: Peer
    ) -> None:
        """A process that is stopped for a moment is not gone."""
        members.timing = Timing(restart_grace=0)

        assert refuses(detector, 11.0, MUTE) == []
        assert b.state is NodeState.ALIVE

    def test_a_later_sign(self, detector: FailureDetector, b: Peer) -> None:
        """Earlier refusals no longer count, and the next refusals start a new series."""
        refuses(detector, 10.5)

        assert detector.on_heartbeat(b, beat(1), 11.0) == [
            changed(NodeState.RESTARTING, NodeState.ALIVE, "no longer silent")
        ]
        refuses(detector, 11.5)

        assert (b.port.refused_since, b.port.refused_at) == (11.5, 11.5)

    def test_peers_report_a_refusal(self, detector: FailureDetector, b: Peer) -> None:
        """It is dated from our question; one from before the last sign is ignored."""
        assert detector.on_report(b, told(0, 2.0, refused=0.5), asked(12.0), "c", 12.2) == [
            changed(NodeState.ALIVE, NodeState.RESTARTING, "its port is closed or mute")
        ]
        assert b.port.refused_at == 11.5
        assert detector.on_report(b, told(0, 2.0, refused=9.0), asked(12.0), "d", 12.2) == []
        assert b.port.refused_at == 11.5
