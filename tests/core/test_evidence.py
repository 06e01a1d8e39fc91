"""Evidence for a node's state, as operators see it: signs, their times and their paths."""

from collections.abc import Callable

import pytest

from discoagent.core import evidence as evidence_module
from discoagent.core.effects import DialOutcome, NodeState
from discoagent.core.entry import ReplicaId
from discoagent.core.evidence import Evidence, Explanation, Witness
from discoagent.core.failure_detector import FailureDetector
from discoagent.core.membership import Membership
from discoagent.core.messages import Heartbeat, MemberReport, Standing
from discoagent.core.peer import Peer, PendingQuestion
from discoagent.core.timing import TICK
from tests.core.vocabulary import B, C, forget, meet

REFUSED, MUTE, SILENT = DialOutcome.REFUSED, DialOutcome.MUTE, DialOutcome.SILENT


def case(detector: FailureDetector, now: float) -> Explanation:
    """Return what is known of b."""
    found = detector.explain("b", now)
    assert found is not None
    return found


def evidence(detector: FailureDetector, now: float) -> Evidence:
    """Return the present evidence on b."""
    found = case(detector, now).evidence
    assert found is not None
    return found


def dial(detector: FailureDetector, outcome: DialOutcome, at: float) -> None:
    """Let b be dialled, and the dial show this."""
    detector.dialler.on_link_down("b:1", at)
    detector.on_dial_outcome("b:1", outcome, at)


class TestEvidence:
    """Each path by which something is known."""

    def test_its_own_word(self, members: Membership, detector: FailureDetector, b: Peer) -> None:
        """A heartbeat, by the shell's clock: what we slept through counts here."""
        members.now_real = 512.0
        detector.on_heartbeat(b, Heartbeat(0, 1, 7, 0, 0, 0, 0), 12.0)
        members.now_real = 515.5
        found = evidence(detector, 13.0)

        assert (found.silence, found.beat, found.spoke) == (1.0, 7, 3.5)
        assert (found.reported, found.answered, found.dialled, found.refused) == (None,) * 4

    def test_a_reported_beat(self, members: Membership, detector: FailureDetector, b: Peer) -> None:
        """The name of the reporting peer, and the time, which counts from our question."""
        members.now_real = 514.0
        told = MemberReport(B, "b:1", 2, Standing.ALIVE, 500, 9)
        detector.on_report(b, told, PendingQuestion(1, 12.0, 512.0, "c"), "c", 12.3)
        found = evidence(detector, 14.0)

        assert (found.reported_by, found.reported, found.beat, found.silence) == ("c", 2.5, 9, 2.5)

    def test_witnesses(self, detector: FailureDetector, b: Peer) -> None:
        """Peers that were asked since the last sign, whatever they answered."""
        for reported_by, at, refused in (("c", 9.0, -1), ("d", 12.0, -1), ("e", 13.0, 500)):
            told = MemberReport(B, "b:1", 2, Standing.SUSPECT, 3_000, 0, refused)
            detector.on_report(
                b, told, PendingQuestion(1, at, at, reported_by), reported_by, at + 0.1
            )

        assert evidence(detector, 14.0).witnesses == (
            Witness("d", 2.0, 0, 5.0, None),
            Witness("e", 1.0, 0, 4.0, 1.5),
        )

    def test_its_answer(self, detector: FailureDetector, b: Peer) -> None:
        """To a question of ours, as of which it lived."""
        b.liveness.answered_probe_at = 12.0

        assert evidence(detector, 13.0).answered == 1.0

    @pytest.mark.parametrize("outcome", [REFUSED, MUTE])
    def test_its_port(
        self, members: Membership, detector: FailureDetector, b: Peer, outcome: DialOutcome
    ) -> None:
        """The outcome of the last dial, and the refusal if it is later than the last sign."""
        members.now_real = 511.0
        dial(detector, outcome, 11.0)
        members.now_real = 512.0
        found = evidence(detector, 12.0)
        assert (found.port, found.dialled, found.refused, found.refuser) == (outcome, 1, 1, "")

        detector.on_heartbeat(b, Heartbeat(0, 1, 7, 0, 0, 0, 0), 12.5)
        assert evidence(detector, 13.0).refused is None

    def test_a_reported_refusal(self, detector: FailureDetector, b: Peer) -> None:
        """Another that dialled it."""
        told = MemberReport(B, "b:1", 2, Standing.RESTARTING, 3_000, 0, 500)
        detector.on_report(b, told, PendingQuestion(1, 12.0, 12.0, "c"), "c", 12.3)
        found = evidence(detector, 12.5)

        assert (found.refused, found.refuser) == (1.0, "c")

    def test_its_farewell(self, detector: FailureDetector, b: Peer) -> None:
        """The evidence shows the farewell."""
        detector.on_farewell(b, 11.0)

        assert evidence(detector, 12.0).farewell

    def test_most_are_silent(self, members: Membership, detector: FailureDetector, b: Peer) -> None:
        """So that we may be cut off."""
        for number in range(4):
            meet(members, ReplicaId(f"n{number}", 1))
        detector.tick(12.5)
        found = evidence(detector, 12.5)

        assert (found.silent, found.present) == (5, 5)

    def test_a_new_incarnation(
        self, members: Membership, detector: FailureDetector, b: Peer
    ) -> None:
        """Evidence for the former incarnation is void."""
        dial(detector, REFUSED, 11.0)
        members.learn(ReplicaId("b", 2), "b:1", 0.0, 12.0, direct=True)
        found = evidence(detector, 12.0)

        assert (found.beat, found.port, found.refused, found.reported_by) == (0, None, None, "")


class TestChanges:
    """Each with the evidence of its time."""

    def test_in_order(self, members: Membership, detector: FailureDetector, b: Peer) -> None:
        """Also of one that was forgotten."""
        members.now_real = 12.5
        detector.tick(12.5)
        members.now_real = 14.5
        detector.tick(14.5)
        forget(members, b)
        found = case(detector, 21.0)

        assert (found.state, found.evidence, found.due) == (NodeState.FORGOTTEN, None, None)
        assert [(it.at, it.before, it.after) for it in found.changes] == [
            (0.0, None, NodeState.ALIVE),
            (12.5, NodeState.ALIVE, NodeState.SUSPECT),
            (14.5, NodeState.SUSPECT, NodeState.DOWN),
            (14.5, NodeState.DOWN, NodeState.FORGOTTEN),
        ]
        assert [it.evidence.silence for it in found.changes[1:3]] == [2.5, 4.5]

    def test_an_unknown_node(self, detector: FailureDetector) -> None:
        """Has none."""
        assert detector.explain("x", 10.0) is None

    def test_the_last_ones(self, members: Membership, detector: FailureDetector, b: Peer) -> None:
        """A few of each node; fewer in a large cluster."""
        for number in range(20):
            members.set_state(b, NodeState.SUSPECT, f"{number}", 11.0)
            members.set_state(b, NodeState.ALIVE, f"{number}", 11.0)

        changes = case(detector, 12.0).changes
        assert [it.reason for it in changes] == [f"{number // 2}" for number in range(8, 40)]

    def test_in_a_large_cluster(
        self, members: Membership, b: Peer, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """All together are bounded."""
        monkeypatch.setattr(evidence_module, "CHANGES_MAX", 12)
        meet(members, C)
        for _ in range(5):
            members.set_state(b, NodeState.SUSPECT, "", 11.0)
            members.set_state(b, NodeState.ALIVE, "", 11.0)

        assert len(members.history.of("b")) == 6

    def test_as_long_as_the_grave(
        self, members: Membership, b: Peer, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Then nothing is known any more, unless it is back."""
        monkeypatch.setattr("discoagent.core.membership.FORGOTTEN_MAX", 1)
        forget(members, b)
        assert members.history.of("b")
        forget(members, meet(members, C))

        assert members.history.of("b") == ()


def suspect(members: Membership, detector: FailureDetector) -> None:
    """Silence, and no more."""


def departing(members: Membership, detector: FailureDetector) -> None:
    """Announce a restart that does not follow."""
    detector.on_farewell(members.peers["b"], 11.0)


def departed(members: Membership, detector: FailureDetector) -> None:
    """Announce a restart, refuse once, then lose the host."""
    detector.on_farewell(members.peers["b"], 11.0)
    dial(detector, REFUSED, 11.5)


def gone(members: Membership, detector: FailureDetector) -> None:
    """Its port refuses once, then its host is gone."""
    dial(detector, REFUSED, 11.5)


def hangs(members: Membership, detector: FailureDetector) -> None:
    """It accepts and stays mute, and has done so for long."""
    for at in (12.0, 14.5, 17.0, 19.5, 22.0, 24.5):
        dial(detector, MUTE, at)


def cut_off(members: Membership, detector: FailureDetector) -> None:
    """All are silent."""
    for number in range(4):
        meet(members, ReplicaId(f"n{number}", 1))


@pytest.mark.parametrize(
    ("trouble", "began"),
    [(suspect, 10), (departing, 11), (departed, 12), (gone, 12), (hangs, 23), (cut_off, 10)],
)
def test_the_time_of_the_next_verdict(
    members: Membership,
    detector: FailureDetector,
    b: Peer,
    trouble: Callable[[Membership, FailureDetector], None],
    began: float,
) -> None:
    """It is shown in advance and holds, also for the time at which a node that is down is
    forgotten.
    """
    trouble(members, detector)
    now = began + 2.25
    detector.tick(now)
    due = case(detector, now).due
    assert due is not None
    assert due > 0
    end = now + due
    while b.state is not NodeState.DOWN:
        now += TICK
        detector.tick(now)

    assert end < now <= end + TICK
    assert case(detector, now).due == members.timing.forget_after


def test_nothing_is_due_of_one_that_is_alive(detector: FailureDetector, b: Peer) -> None:
    """Though it is silent by now."""
    assert case(detector, 11.0).due is None
