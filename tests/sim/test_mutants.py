"""Deliberate bugs, each put into the core for one story or a few seeds: the simulator notices."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest

from discoagent.core import (
    anti_entropy,
    chain,
    dispatch,
    failure_detector,
    membership,
    node,
    prober,
    replica,
    sync,
    third_party_reports,
    verdict,
)
from discoagent.core.effects import DialOutcome, NodeState
from discoagent.core.entry import Entry, ReplicaId
from discoagent.core.index import VisibleIndex
from discoagent.core.messages import Delta, Page
from discoagent.core.peer import PRESENT, ForgottenMember, Peer
from discoagent.core.ring import Segment
from discoagent.core.timing import Timing
from tests.sim import test_repair, test_restarts, test_silence, test_stories
from tests.sim.mutation import Mutants, seeds, seeds_from

mutants = Mutants()


# ---- repair


@mutants.caught_by(test_repair.test_registered_and_withdrawn_between_two_clocks)
@mutants.found_in_world(seed=15, check="chains are their owners history")
def skip_known_steps(patch: pytest.MonkeyPatch) -> None:
    """The receiver of a delta does not remove entries that the delta does not name."""

    def join(self: chain.Chain, delta: Delta) -> Segment:
        kept = {dot: (entry, None) for dot, entry in self.live() if delta.since < dot}
        return original(self, replace(delta, added={**kept, **delta.added}))

    original = chain.Chain._join
    patch.setattr(chain.Chain, "_join", join)


@mutants.caught_by(test_repair.test_a_lost_delta_of_a_busy_owner)
@mutants.found_in_world(seed=0, check="chains are their owners history")
def no_gap_check(patch: pytest.MonkeyPatch) -> None:
    """A delta beyond a gap is joined."""

    def join(self: chain.Chain, delta: Delta) -> list[Segment]:
        return [self._join(delta)] if delta.until > self.clock else []

    patch.setattr(chain.Chain, "join", join)


@mutants.caught_by(test_repair.test_a_lost_delta_of_a_busy_owner)
def no_tail(patch: pytest.MonkeyPatch) -> None:
    """Deltas beyond a gap are dropped."""
    patch.setattr(chain.Chain, "_store_beyond_gap", lambda *_: None)


@mutants.caught_by(test_repair.test_the_last_delta_is_lost)
def heartbeats_tell_no_clock(patch: pytest.MonkeyPatch) -> None:
    """The clock in a heartbeat never shows that a delta was lost."""
    patch.setattr(dispatch, "HEARTBEAT_PATIENCE", float("inf"))


@mutants.caught_by(test_repair.test_a_busy_owner_is_scanned)
@mutants.found_in_world(seed=5, check="chains are their owners history")
def last_page_without_names(patch: pytest.MonkeyPatch) -> None:
    """The last page of a scan removes no entries that ended during the scan."""
    patch.setattr(sync.SnapshotAssembly, "state", lambda self, _live: dict(self.entries))


@mutants.caught_by(test_repair.test_a_busy_owner_far_away)
@mutants.found_in_world(seed=5, check="agreement")
def scans_start_anew(patch: pytest.MonkeyPatch) -> None:
    """Each request starts its scan from the beginning."""

    def close(self: sync.Sync, number: int, *, strike: bool, now: float) -> None:
        original(self, number, strike=strike, now=now)
        for missing in self._missing.values():
            missing.assembly = None

    original = sync.Sync._close
    patch.setattr(sync.Sync, "_close", close)


# ---- restarts


@mutants.caught_by(test_stories.test_a_restart_is_no_event)
@mutants.found_in_world(seed=5, check="removals have reasons")
def no_handover(patch: pytest.MonkeyPatch) -> None:
    """The entries of the previous incarnation disappear with the first message of the new one."""

    def begin(self: node.Node, replica: ReplicaId, now: float, grace: float) -> None:
        original(self, replica, now, grace)
        self.held_until = now - 1

    original = node.Node.begin
    patch.setattr(node.Node, "begin", begin)


@mutants.caught_by(test_stories.test_a_restart_is_no_event)
@mutants.found_in_world(seed=5, check="removals have reasons")
def no_settled_step(patch: pytest.MonkeyPatch) -> None:
    """A handover ends with the first known step of the new incarnation."""
    patch.setattr(node.Node, "settled", property(lambda self: self.chain.record is not None))


@mutants.caught_by(test_restarts.test_a_crash_loop_does_not_hold_dead_entries)
def grace_counted_from_the_last_life(patch: pytest.MonkeyPatch) -> None:
    """Each new incarnation extends the handover by another `restart_grace`."""

    def begin(self: node.Node, replica: ReplicaId, now: float, grace: float) -> None:
        self.handed_over = None
        original(self, replica, now, grace)

    original = node.Node.begin
    patch.setattr(node.Node, "begin", begin)


@mutants.caught_by(test_restarts.test_a_clock_set_back)
@mutants.found_in_world(seed=22, check="agreement")
def our_former_self_is_ignored(patch: pytest.MonkeyPatch) -> None:
    """An agent ignores reports on a higher incarnation of itself."""
    patch.setattr(third_party_reports.ThirdPartyReports, "on_report_of_us", lambda *_: [])


@mutants.caught_by(test_restarts.test_a_reboot_ends_what_ran_before)
@mutants.found_in_world(seed=4, check="held only while unsettled")
def boots_do_not_count(patch: pytest.MonkeyPatch) -> None:
    """A reboot of the host does not end the handover."""
    patch.setattr(node.Node, "rebooted", property(lambda _: False))
    patch.setattr(node.Node, "settled", property(lambda _: False))


# ---- silence


@mutants.caught_by(test_stories.test_a_cut_pair_has_no_event_and_replicates_through_the_third)
def nobody_is_asked(patch: pytest.MonkeyPatch) -> None:
    """No witness is asked about a silent node."""
    patch.setattr(prober.Prober, "probe_silent", lambda *_: [])


@mutants.caught_by(test_silence.test_a_line_of_four)
def only_direct_evidence_is_told(patch: pytest.MonkeyPatch) -> None:
    """A witness reports only on nodes whose heartbeats it receives itself."""

    def asked(self: prober.Prober, names: tuple[str, ...], now: float) -> object:
        heard = {
            name for name, peer in self._members.peers.items() if now - peer.liveness.direct_at < 2
        }
        return original(self, [name for name in names if name in heard], now)

    original = prober.Prober.reports_on
    patch.setattr(prober.Prober, "reports_on", asked)


@mutants.caught_by(test_stories.test_a_stopped_process_raises_no_alarm)
def mute_is_down(patch: pytest.MonkeyPatch) -> None:
    """A port that accepts connections but sends nothing counts as no answer."""
    original = failure_detector.FailureDetector.on_dial_outcome

    def dialled(
        self: failure_detector.FailureDetector, endpoint: str, outcome: DialOutcome, now: float
    ) -> object:
        heard = DialOutcome.SILENT if outcome is DialOutcome.MUTE else outcome
        return original(self, endpoint, heard, now)

    patch.setattr(failure_detector.FailureDetector, "on_dial_outcome", dialled)


@mutants.caught_by(test_silence.test_an_agent_is_killed_and_its_host_dies_later)
def one_refusal_holds_for_ever(patch: pytest.MonkeyPatch) -> None:
    """After one refused connection the host counts as running from then on."""

    def judge(peer: Peer, timing: Timing, now: float) -> verdict.Verdict:
        peer.port.refused_at = now
        return original(peer, timing, now)

    original = verdict._judge_refusing
    patch.setattr(verdict, "_judge_refusing", judge)


@mutants.caught_by(test_silence.test_a_long_sleep)
def our_own_pause_counts(patch: pytest.MonkeyPatch) -> None:
    """Time in which the agent itself did not run counts as silence of its peers."""

    def witness(self: replica.ProtocolClock, now: float) -> float:
        gap = max(0.0, now - self.now_real)
        self.now_real = self.now = max(self.now_real, now)
        return gap

    patch.setattr(replica.ProtocolClock, "advance", witness)
    patch.setattr(failure_detector.FailureDetector, "on_pause", lambda *_: None)


@mutants.caught_by(test_silence.test_a_split_that_outlasts_forgetting)
@mutants.found_in_world(seed=28, check="agreement")
def the_forgotten_are_banned(patch: pytest.MonkeyPatch) -> None:
    """A forgotten incarnation cannot return even with a message of its own."""
    patch.setattr(
        ForgottenMember, "bans", lambda former, life, **_: life.incarnation <= former.incarnation
    )


@mutants.caught_by(test_silence.test_back_through_a_peer_that_cannot_catch_up)
def shown_from_clock_0(patch: pytest.MonkeyPatch) -> None:
    """A forgotten node that returns is visible before its chain has reached the old clock."""
    patch.setattr(Peer, "may_be_visible", property(lambda self: self.state in PRESENT))


@mutants.caught_by(test_silence.test_leaving_while_two_are_cut_off)
def nobody_tells_who_left(patch: pytest.MonkeyPatch) -> None:
    """Reports that a node has left are ignored."""
    patch.setattr(third_party_reports.ThirdPartyReports, "_on_report_of_leave", lambda *_: [])


@mutants.caught_by(test_silence.test_leaving_while_two_are_cut_off)
def a_late_heartbeat_revives_who_left(patch: pytest.MonkeyPatch) -> None:
    """A late heartbeat brings back a node that has left."""

    def leave(self: membership.Membership, peer: Peer, *rest: object) -> object:
        effects = original(self, peer, *rest)  # type: ignore[arg-type]
        if peer.state is NodeState.LEFT:
            peer.state = NodeState.DOWN
        return effects

    original = membership.Membership.leave
    patch.setattr(membership.Membership, "leave", leave)


@mutants.caught_by(seeds_from(3))
@mutants.found_in_world(seed=70, check="additions have reasons")
def a_report_revives_the_down(patch: pytest.MonkeyPatch) -> None:
    """Any report brings back a node that is down, however old its last sign is."""

    def reported(self: failure_detector.FailureDetector, peer: Peer, *rest: Any) -> object:
        effects = original(self, peer, *rest)
        if peer.state is NodeState.DOWN:
            effects += self._members.show(peer, "a report", rest[-1])
        return effects

    original = failure_detector.FailureDetector.on_report
    patch.setattr(failure_detector.FailureDetector, "on_report", reported)


# ---- peace


@mutants.caught_by(test_silence.test_a_newcomer_beside_a_node_that_is_down)
def the_down_are_in_the_digest(patch: pytest.MonkeyPatch) -> None:
    """Nodes that are down are part of the digests."""

    def note_change(self: membership.Membership, peer: Peer) -> None:
        clock = peer.node.chain.clock
        replica = peer.replica
        self.digests.count(replica.node, peer.node.hash, replica.incarnation, clock)

    patch.setattr(membership.Membership, "note_change", note_change)


@mutants.caught_by(test_silence.test_twelve_under_load)
def vectors_need_not_stand_still(patch: pytest.MonkeyPatch) -> None:
    """An exchange is due even while the clocks change."""

    def heard(self: anti_entropy.AntiEntropy, peer: Peer, heartbeat: object, now: float) -> object:
        before = peer.digests.vector_mismatches
        effects = original(self, peer, heartbeat, now)  # type: ignore[arg-type]
        ours = self._members.digests
        if (
            peer.digests.their_digests[0] == ours.set
            and peer.digests.their_digests[1] != ours.vector
        ):
            peer.digests.vector_mismatches = before + 1
            if peer.digests.vector_mismatches >= anti_entropy.DUE_AFTER and not effects:
                return self._send_digest(peer, now)
        return effects

    original = anti_entropy.AntiEntropy.on_heartbeat
    patch.setattr(anti_entropy.AntiEntropy, "on_heartbeat", heard)


# ---- random worlds


@mutants.caught_by(seeds)
@mutants.found_in_world(seed=8, check="removals have reasons")
def pages_may_be_out_of_line(patch: pytest.MonkeyPatch) -> None:
    """A scan accepts pages in any order and with missing entries."""

    def accept(self: sync.SnapshotAssembly, page: Page) -> bool:
        self.entries.update(page.entries)
        self.after, self.floor = max(page.entries, default=self.after), page.clock
        return True

    def state(
        self: sync.SnapshotAssembly, live: tuple[tuple[int, int], ...]
    ) -> Mapping[int, Entry]:
        dots = {dot for first, count in live for dot in range(first, first + count)}
        return {dot: entry for dot, entry in sorted(self.entries.items()) if dot in dots}

    patch.setattr(sync.SnapshotAssembly, "accept", accept)
    patch.setattr(sync.SnapshotAssembly, "state", state)


@mutants.caught_by(seeds)
@mutants.found_in_world(seed=4, check="events replay to what is shown")
def removals_are_not_told(patch: pytest.MonkeyPatch) -> None:
    """There are no events for entries that the end of a handover removes."""

    def end_held(self: object, held: node.Node, cause: object) -> list[object]:
        original(self, held, cause)  # type: ignore[arg-type]
        return []

    original = VisibleIndex.end_held
    patch.setattr(VisibleIndex, "end_held", end_held)


@pytest.mark.parametrize("name", mutants.params())
def test_a_mutant_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The story that it breaks fails."""
    mutants.demand(name, monkeypatch)
