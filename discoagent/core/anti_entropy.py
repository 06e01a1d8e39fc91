"""Anti-entropy: if a peer's digests keep differing from ours, compare all clocks with it."""

from discoagent.core.digest import mix
from discoagent.core.effects import Answer, Effect, Send
from discoagent.core.entry import ReplicaId
from discoagent.core.member_reports import member_reports
from discoagent.core.membership import Membership
from discoagent.core.messages import Digest, DigestReply, Heartbeat
from discoagent.core.peer import NEVER, PRESENT, DigestComparison, Peer, PendingQuestion

DUE_AFTER = 3  # heartbeats
MAJORITY_PATIENCE = 2  # further heartbeats for which the majority waits for the other node to ask
ASKERS_AT_ONCE = 8  # nodes of the majority that ask one node within a heartbeat
PAUSE = 3  # heartbeat intervals between two exchanges, with whichever peer
LATE_SECONDS = 10.0  # for which an answer still counts
BACK_OFF_MIN = 2.0
BACK_OFF_MAX = 30.0


class AntiEntropy:
    """Compares digests, and exchanges clocks with peers."""

    def __init__(self, members: Membership) -> None:
        self._members = members
        self._pending_digests: dict[int, PendingQuestion] = {}
        self._last_number = 0
        self._next_exchange_at = NEVER

    def on_heartbeat(self, peer: Peer, heartbeat: Heartbeat, now: float) -> list[Effect]:
        """Compare the digests of a heartbeat with ours; start an exchange if it is due."""
        ours = (self._members.digests.set, self._members.digests.vector)
        theirs = (heartbeat.set_digest, heartbeat.vector_digest)
        compared = peer.digests
        _count_mismatches(compared, ours, theirs)
        if theirs == ours:
            compared.backoff_seconds = 0.0
            return []
        waited = max(compared.set_mismatches, compared.vector_mismatches)
        if waited < DUE_AFTER or now < compared.next_exchange_at or now < self._next_exchange_at:
            return []
        present = (it for it in self._members.peers.values() if it.state in PRESENT)
        votes = [it.digests.their_digests for it in present]
        with_us, with_it = 1 + votes.count(ours), max(1, votes.count(theirs))
        # Heartbeats over which the majority spreads its questions.
        spread = with_us // (with_it * ASKERS_AT_ONCE)
        turn = mix(self._members.me.hash ^ mix(peer.node.hash)) % (1 + spread)
        if with_us > with_it and waited < DUE_AFTER + MAJORITY_PATIENCE + turn:
            return []
        backoff = min(BACK_OFF_MAX, max(BACK_OFF_MIN, 2 * compared.backoff_seconds))
        compared.backoff_seconds = backoff
        compared.next_exchange_at = now + backoff + spread * self._members.timing.heartbeat_interval
        return self._send_digest(peer, now)

    def _send_digest(self, peer: Peer, now: float) -> list[Effect]:
        members = self._members
        members.refresh_own_digests()
        self._last_number += 1
        asked = PendingQuestion(self._last_number, now, members.now_real, peer.replica.node)
        self._pending_digests = {
            n: it for n, it in self._pending_digests.items() if now - it.sent_at < LATE_SECONDS
        }
        self._pending_digests[asked.number] = asked
        known = [(members.id, members.own.clock)]
        known += [
            (other.replica, other.node.chain.clock)
            for other in members.peers.values()
            if other.state in PRESENT
        ]
        self._next_exchange_at = now + PAUSE * members.timing.heartbeat_interval
        members.counters["digest-asked"] += 1
        return [Send((peer.endpoint,), Digest(self._last_number, tuple(known)))]

    def on_digest(self, digest: Digest, sender: ReplicaId, now: float) -> list[Effect]:
        """Answer with reports on all present nodes."""
        reports = member_reports(self._members, sender, now)
        return [Answer(sender, DigestReply(digest.number, reports))]

    def take_pending(self, reply: DigestReply, sender: ReplicaId) -> PendingQuestion | None:
        """Return the pending question that this answers, and remove it; None if there is none."""
        question = self._pending_digests.get(reply.number)
        if question is None or question.target != sender.node:
            self._members.counters["digest-unasked"] += 1
            return None
        return self._pending_digests.pop(reply.number)

    def reset_backoff(self, peer: Peer) -> None:
        """Reset the interval of exchanges with this peer, because one was useful."""
        peer.digests.backoff_seconds = 0.0


def _count_mismatches(
    compared: DigestComparison, ours: tuple[int, int], theirs: tuple[int, int]
) -> None:
    """Record the set and vector digests of both sides at a heartbeat."""
    sets_differ = theirs[0] != ours[0]
    vectors_stayed = (ours[1], theirs[1]) == (compared.our_vector_digest, compared.their_digests[1])
    is_stuck = not sets_differ and ours[1] != theirs[1] and vectors_stayed
    compared.set_mismatches = compared.set_mismatches + 1 if sets_differ else 0
    compared.vector_mismatches = compared.vector_mismatches + 1 if is_stuck else 0
    compared.our_vector_digest, compared.their_digests = ours[1], theirs
