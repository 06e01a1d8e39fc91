"""Third-party reports: what a peer's answer contains about other nodes.

Such a report never has another node's entries: a chain always comes unchanged from its owner, by
whatever way.
"""

from typing import NamedTuple

from discoagent.core.effects import Effect, IncarnationTooLow, NodeState, Send
from discoagent.core.entry import CauseWord
from discoagent.core.failure_detector import FailureDetector
from discoagent.core.handshake import Handshake
from discoagent.core.limits import NODES_MAX
from discoagent.core.membership import Membership
from discoagent.core.messages import MemberReport, Notice, Standing
from discoagent.core.peer import Peer, PendingQuestion
from discoagent.core.sync import Sync

REPORTERS_MAX = 64  # nodes whose reports wait; those of further ones are ignored


class WaitingReport(NamedTuple):
    """A report on an unknown node, and the question that it answered."""

    report: MemberReport
    asked: PendingQuestion


class ThirdPartyReports:
    """Applies the reports on nodes that are part of answers."""

    def __init__(
        self, members: Membership, detector: FailureDetector, handshake: Handshake, sync: Sync
    ) -> None:
        self._members = members
        self._detector = detector
        self._handshake = handshake
        self._sync = sync
        self.waiting: dict[str, dict[str, WaitingReport]] = {}  # by reporting node, then by node

    def apply(
        self, report: MemberReport, asked: PendingQuestion, reported_by: str, now: float
    ) -> tuple[Peer | None, list[Effect]]:
        """Process the report of `reported_by` on one node; the peer is None if it is not accepted.

        Ages count from the time of our question, so no report looks newer than it is.
        """
        members = self._members
        if report.replica.node == members.id.node:
            return None, self.about_us(report, now)
        peer = members.peers.get(report.replica.node)
        if report.standing is Standing.LEFT:
            return None, self._left(report, peer, now)
        if peer is not None and (elsewhere := self._other_agent(report, peer, now)) is not None:
            return None, elsewhere
        if peer is not None and peer.replica == report.replica:
            effects: list[Effect] = []
            if not self._sends_heartbeats(peer, now):  # else a liar could outdate them
                effects = self._detector.reported(peer, report, asked, reported_by, now)
        elif peer is None and self._full:
            self._wait(WaitingReport(report, asked), reported_by)
            return None, []
        else:
            peer, effects = self._accept(report, asked, reported_by, now)
        if peer is not None:
            self._sync.behind(peer, report.clock, reported_by, now)
        return peer, effects

    def _other_agent(self, report: MemberReport, peer: Peer, now: float) -> list[Effect] | None:
        """Process a report on another agent with a peer's name; return None if it is not one."""
        if self._is_namesake(report, peer, now):
            self._members.counters["namesake"] += 1  # the two may have no peer in common
            return [Send((peer.endpoint,), Notice(report))]
        if report.replica != peer.replica or report.endpoint == peer.endpoint:
            return None
        # As a sign of the peer, the report would keep it alive where nothing answers.
        return self._handshake.greet([report.endpoint], now) if peer.state is NodeState.DOWN else []

    def _is_namesake(self, report: MemberReport, peer: Peer, now: float) -> bool:
        """Return whether an active peer's incarnation, or a higher one, is active elsewhere too."""
        return (
            report.replica.incarnation >= peer.replica.incarnation
            and report.age_ms / 1000 <= self._members.timing.suspect_after
            and self._members.is_name_taken(report.replica, report.endpoint, now)
        )

    @property
    def _full(self) -> bool:
        """True if no further node may be known only by reports."""
        return len(self._members.unmet) >= self._members.budgets.reported_nodes

    def _wait(self, waits: WaitingReport, reported_by: str) -> None:
        """Store a report on an unknown node until there is room for it."""
        waiting = self.waiting.get(reported_by, {})
        if len(waiting) < NODES_MAX and (waiting or len(self.waiting) < REPORTERS_MAX):
            waiting[waits.report.replica.node] = waits
            self.waiting[reported_by] = waiting

    def awaits(self, node: str) -> bool:
        """Return whether a report on this node waits."""
        return any(node in waiting for waiting in self.waiting.values())

    def tick(self, now: float) -> list[Effect]:
        """Drop reported nodes that do not exist, to make room for further ones."""
        waited = bool(self.waiting)
        effects, dropped = self._members.drop_unmet(now, crowded=waited)
        if waited and dropped:
            self._members.counters["reported-in-vain"] += dropped
        return effects + self.go_on(now)

    def go_on(self, now: float) -> list[Effect]:
        """Process waiting reports while there is room, those of each reporting node in turn."""
        effects: list[Effect] = []
        while self.waiting and not self._full:
            reported_by = next(iter(self.waiting))
            waiting = self.waiting.pop(reported_by)
            report, asked = waiting.pop(next(iter(waiting)))
            if waiting:
                self.waiting[reported_by] = waiting
            effects += self.apply(report, asked, reported_by, now)[1]
        return effects

    def _left(self, report: MemberReport, peer: Peer | None, now: float) -> list[Effect]:
        """Process the report that a node has left. This is final, so it is never outdated.

        Such a node is silent. While it may just restart, one report must not remove its entries.
        """
        if peer is None or peer.replica != report.replica:
            return []
        if now - peer.sign < self._members.timing.down_after:
            return []
        cause = self._members.cause(CauseWord.NODE_LEFT)
        return self._members.leave(peer, cause, now)

    def _accept(
        self, report: MemberReport, asked: PendingQuestion, reported_by: str, now: float
    ) -> tuple[Peer | None, list[Effect]]:
        """Accept an unknown incarnation if it was active lately, or if it is restarting."""
        members = self._members
        restarting = report.standing is Standing.RESTARTING
        age = report.age_ms / 1000
        # A node that was paused takes a peer for restarting that has been gone for long.
        if age >= members.timing.down_after + restarting * members.timing.restart_grace:
            return None, []
        known = members.peers.get(report.replica.node)
        if known is not None and self._sends_heartbeats(known, now):
            return None, self._handshake.back(known.endpoint, now)  # it may confirm that itself
        peer, effects = members.learn(
            report.replica, report.endpoint, now - asked.at + age, now, direct=False
        )
        if peer is None and members.may_return(report.replica):
            # Only a message of its own can bring it back: ask for one.
            return None, self._handshake.greet([report.endpoint], now)
        if peer is None or peer.replica != report.replica:
            return None, effects
        peer.beat = max(peer.beat, report.beat)
        # However old the report is, the node gets the time to contact us before it can be down. Our
        # own reports still have its real age.
        peer.reported = max(peer.reported, now - members.timing.suspect_after)
        peer.reported_by, peer.reported_at = reported_by, asked.real - age
        if restarting:
            if report.refused_ms >= 0:
                peer.refused = peer.gone = asked.at - report.refused_ms / 1000
                peer.refuser = reported_by
            else:
                peer.farewell = True
            evidence = f"{reported_by} reports that it restarts"
            effects += members.set_state(peer, NodeState.RESTARTING, evidence, now)
        return peer, effects + self._handshake.greet([peer.endpoint], now)

    def _sends_heartbeats(self, peer: Peer, now: float) -> bool:
        """Return whether a peer with a key sends heartbeats here, so that no report is needed."""
        return bool(peer.key) and now - peer.heard <= 1.5 * self._members.timing.heartbeat_interval

    def about_us(self, report: MemberReport, now: float) -> list[Effect]:
        """Process a report on this node itself.

        An incarnation that is active elsewhere may be a clone. A report proves nothing, so it gets
        a Hello. Any other later incarnation is our own, from before the clock was set back. If the
        peer knows more of the current incarnation than we do, a snapshot was restored.
        """
        members = self._members
        if report.replica == members.id:
            more = report.clock > members.own.clock or report.beat > members.beat
            more |= report.standing is Standing.LEFT
            return [IncarnationTooLow(members.id.incarnation)] if more else []
        if not members.believes(report.replica):
            return []
        heard = report.age_ms / 1000 <= members.timing.suspect_after
        if heard and report.endpoint != members.endpoint:
            members.counters["namesake"] += 1
            return self._handshake.greet([report.endpoint], now)
        if report.replica.incarnation < members.id.incarnation:
            return []
        rival = heard and report.beat > 0 and not members.keyed
        return [IncarnationTooLow(report.replica.incarnation, rival=rival)]
