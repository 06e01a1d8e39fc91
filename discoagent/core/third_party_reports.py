"""Third-party reports: what a peer's answer contains about other nodes.

Such a report never has another node's entries: a chain always comes unchanged from its owner, by
whatever way.
"""

from typing import NamedTuple

from discoagent.core.effects import Effect, IncarnationTooLow, NodeState, Send
from discoagent.core.entry import CauseWord
from discoagent.core.failure_detector import FailureDetector
from discoagent.core.greeter import Greeter
from discoagent.core.limits import NODES_MAX
from discoagent.core.membership import Membership
from discoagent.core.messages import MemberReport, Notice, Standing
from discoagent.core.peer import Peer, PendingQuestion
from discoagent.core.sync import Sync

REPORTERS_MAX = 64  # nodes whose reports wait; those of further ones are ignored


class DeferredReport(NamedTuple):
    """A report on an unknown node, and the question that it answered."""

    report: MemberReport
    asked: PendingQuestion


class ThirdPartyReports:
    """Applies the reports on nodes that are part of answers."""

    def __init__(
        self, members: Membership, detector: FailureDetector, greeter: Greeter, sync: Sync
    ) -> None:
        self._members = members
        self._detector = detector
        self._greeter = greeter
        self._sync = sync
        self.deferred_reports: dict[str, dict[str, DeferredReport]] = {}  # by reporter, then node

    def apply(
        self, report: MemberReport, asked: PendingQuestion, reported_by: str, now: float
    ) -> tuple[Peer | None, list[Effect]]:
        """Process a report on one node. The returned peer is None unless it is accepted."""
        members = self._members
        if report.replica.node == members.id.node:
            return None, self.on_report_of_us(report, now)
        peer = members.peers.get(report.replica.node)
        if report.standing is Standing.LEFT:
            return None, self._on_report_of_leave(report, peer, now)
        elsewhere = None if peer is None else self._on_report_of_other_agent(report, peer, now)
        if elsewhere is not None:
            return None, elsewhere
        if peer is not None and peer.replica == report.replica:
            effects: list[Effect] = []
            if not self._sends_heartbeats(peer, now):
                effects = self._detector.on_report(peer, report, asked, reported_by, now)
        elif peer is None and self._has_too_many_unmet:
            self._defer(DeferredReport(report, asked), reported_by)
            return None, []
        else:
            peer, effects = self._learn_incarnation(report, asked, reported_by, now)
        if peer is not None:
            self._sync.note_missing(peer, report.clock, reported_by, now)
        return peer, effects

    def _on_report_of_other_agent(
        self, report: MemberReport, peer: Peer, now: float
    ) -> list[Effect] | None:
        """Process a report on another agent with a peer's name; return None if it is not one."""
        if self._is_namesake(report, peer, now):
            self._members.counters["namesake"] += 1  # the two may have no peer in common
            return [Send((peer.endpoint,), Notice(report))]
        if report.replica != peer.replica or report.endpoint == peer.endpoint:
            return None
        # As a sign of the peer, the report would keep it alive where nothing answers.
        return self._greeter.greet([report.endpoint], now) if peer.state is NodeState.DOWN else []

    def _is_namesake(self, report: MemberReport, peer: Peer, now: float) -> bool:
        """Return whether an active peer's incarnation, or a higher one, is active elsewhere too."""
        return (
            report.replica.incarnation >= peer.replica.incarnation
            and report.age_ms / 1000 <= self._members.timing.suspect_after
            and self._members.is_name_taken(report.replica, report.endpoint, now)
        )

    @property
    def _has_too_many_unmet(self) -> bool:
        """True if no further node may be known only by reports."""
        return len(self._members.unmet) >= self._members.budgets.reported_nodes

    def _defer(self, deferred: DeferredReport, reported_by: str) -> None:
        """Store a report on an unknown node until there is room for it."""
        waiting = self.deferred_reports.get(reported_by, {})
        if len(waiting) < NODES_MAX and (waiting or len(self.deferred_reports) < REPORTERS_MAX):
            waiting[deferred.report.replica.node] = deferred
            self.deferred_reports[reported_by] = waiting

    def has_deferred_report(self, node: str) -> bool:
        """Return whether a report on this node waits."""
        return any(node in waiting for waiting in self.deferred_reports.values())

    def tick(self, now: float) -> list[Effect]:
        """Drop reported nodes that do not exist, to make room for further ones."""
        waited = bool(self.deferred_reports)
        effects, dropped = self._members.drop_unmet(now, crowded=waited)
        if waited and dropped:
            self._members.counters["reported-in-vain"] += dropped
        return effects + self.apply_deferred(now)

    def apply_deferred(self, now: float) -> list[Effect]:
        """Process waiting reports while there is room, those of each reporting node in turn."""
        effects: list[Effect] = []
        while self.deferred_reports and not self._has_too_many_unmet:
            reported_by = next(iter(self.deferred_reports))
            waiting = self.deferred_reports.pop(reported_by)
            report, asked = waiting.pop(next(iter(waiting)))
            if waiting:
                self.deferred_reports[reported_by] = waiting
            effects += self.apply(report, asked, reported_by, now)[1]
        return effects

    def _on_report_of_leave(
        self, report: MemberReport, peer: Peer | None, now: float
    ) -> list[Effect]:
        """Process the report that a node has left. This is final, so it is never outdated.

        Such a node is silent. While it may just restart, one report must not remove its entries.
        """
        if peer is None or peer.replica != report.replica:
            return []
        if now - peer.liveness.alive_at < self._members.timing.down_after:
            return []
        cause = self._members.cause(CauseWord.NODE_LEFT)
        return self._members.leave(peer, cause, now)

    def _learn_incarnation(
        self, report: MemberReport, asked: PendingQuestion, reported_by: str, now: float
    ) -> tuple[Peer | None, list[Effect]]:
        """Accept an unknown incarnation if it was active lately, or if it is restarting."""
        members = self._members
        restarting = report.standing is Standing.RESTARTING
        age = report.age_ms / 1000
        if age >= members.timing.down_after + restarting * members.timing.restart_grace:
            return None, []
        known = members.peers.get(report.replica.node)
        if known is not None and self._sends_heartbeats(known, now):
            # Ask the node itself to confirm the report.
            return None, self._greeter.greet_unless_pending(known.endpoint, now)
        peer, effects = members.learn(
            report.replica, report.endpoint, now - asked.sent_at + age, now, direct=False
        )
        if peer is None and members.may_return(report.replica):
            # Only a message of its own can bring it back: ask for one.
            return None, self._greeter.greet([report.endpoint], now)
        if peer is None or peer.replica != report.replica:
            return None, effects
        effects += self._detector.on_introducing_report(peer, report, asked, reported_by, now)
        return peer, effects + self._greeter.greet([peer.endpoint], now)

    def _sends_heartbeats(self, peer: Peer, now: float) -> bool:
        """Return whether a peer with a key sends heartbeats here, so that no report is needed."""
        silence = now - peer.liveness.direct_at
        return bool(peer.public_key) and silence <= self._members.timing.probe_after

    def on_report_of_us(self, report: MemberReport, now: float) -> list[Effect]:
        """Process a report on this node itself. A report proves nothing, so none ends us."""
        members = self._members
        if report.replica == members.id:
            more = report.clock > members.own.clock or report.beat > members.beat
            if more or report.standing is Standing.LEFT:
                return [IncarnationTooLow(members.id.incarnation)]
        elif not members.believes(report.replica):
            return []
        heard = report.age_ms / 1000 <= members.timing.suspect_after
        if heard and report.endpoint != members.endpoint:
            members.counters["namesake"] += 1
            return self._greeter.greet([report.endpoint], now)
        if report.replica.incarnation <= members.id.incarnation:
            return []
        rival = heard and report.beat > 0 and not members.keyed
        return [IncarnationTooLow(report.replica.incarnation, rival=rival)]
