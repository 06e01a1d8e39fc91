"""Anti-entropy: if the digests in a peer's heartbeats differ from ours, compare all clocks with it.

An exchange is due if the peer's set digest differs for three of its heartbeats; or if the set
digests are equal, and the vector digests differ and did not change for three. (While entries
change, the vectors of two nodes always differ a little. Without the second condition a busy cluster
would exchange them all the time.) The node that disagrees with the majority asks first. A node
begins at most one exchange in three heartbeat intervals. While exchanges with a peer bring nothing
new, the interval between them grows, so that one peer cannot take every turn.
"""

from discoagent.core.digest import mix
from discoagent.core.effects import Answer, Effect, Send
from discoagent.core.entry import ReplicaId
from discoagent.core.member_reports import member_reports
from discoagent.core.membership import Membership
from discoagent.core.messages import Digest, DigestReply, Heartbeat
from discoagent.core.peer import NEVER, PRESENT, Peer, PendingQuestion

DUE_AFTER = 3  # heartbeats
MAJORITY_PATIENCE = 2  # further heartbeats for which the majority waits for the other node to ask
ASKERS_AT_ONCE = 8  # nodes of the majority that ask one node within a heartbeat
PAUSE = 3  # heartbeat intervals between two exchanges, with whichever peer
LATE_SECONDS = 10.0  # for which an answer still counts: on a slow link, the next is as late
BACK_OFF_MIN = 2.0
BACK_OFF_MAX = 30.0


class AntiEntropy:
    """Compares digests, and exchanges clocks with peers."""

    def __init__(self, members: Membership) -> None:
        self._members = members
        self._questions: dict[int, PendingQuestion] = {}
        self._number = 0
        self._next_exchange = NEVER

    def heard(self, peer: Peer, heartbeat: Heartbeat, now: float) -> list[Effect]:
        """Compare the digests of a heartbeat with ours; start an exchange if it is due."""
        ours = (self._members.digests.set, self._members.digests.vector)
        theirs = (heartbeat.set_digest, heartbeat.vector_digest)
        peer.set_differs = peer.set_differs + 1 if theirs[0] != ours[0] else 0
        vectors = (ours[1], theirs[1])
        if theirs[0] == ours[0] and vectors[0] != vectors[1] and vectors == peer.last_vectors:
            peer.still += 1
        else:
            peer.still = 0
        peer.last_vectors = vectors
        peer.last_digests = theirs
        if theirs == ours:
            peer.back_off = 0.0
            return []
        waited = max(peer.set_differs, peer.still)
        if waited < DUE_AFTER or now < peer.ask_after or now < self._next_exchange:
            return []
        votes = [it.last_digests for it in self._members.peers.values() if it.state in PRESENT]
        with_us, with_it = 1 + votes.count(ours), max(1, votes.count(theirs))
        # Heartbeats over which the majority spreads its questions: the other node may be slow.
        spread = with_us // (with_it * ASKERS_AT_ONCE)
        turn = mix(self._members.me.hash ^ mix(peer.node.hash)) % (1 + spread)
        if with_us > with_it and waited < DUE_AFTER + MAJORITY_PATIENCE + turn:
            return []
        peer.back_off = min(BACK_OFF_MAX, max(BACK_OFF_MIN, 2 * peer.back_off))
        peer.ask_after = now + peer.back_off + spread * self._members.timing.heartbeat_interval
        return self._ask(peer, now)

    def _ask(self, peer: Peer, now: float) -> list[Effect]:
        members = self._members
        members.count_own()
        self._number += 1
        asked = PendingQuestion(self._number, now, members.real, peer.replica.node)
        self._questions = {n: it for n, it in self._questions.items() if now - it.at < LATE_SECONDS}
        self._questions[asked.number] = asked
        known = [(members.id, members.own.clock)]
        known += [
            (other.replica, other.node.chain.clock)
            for other in members.peers.values()
            if other.state in PRESENT
        ]
        self._next_exchange = now + PAUSE * members.timing.heartbeat_interval
        members.counters["digest-asked"] += 1
        return [Send((peer.endpoint,), Digest(self._number, tuple(known)))]

    def asked(self, digest: Digest, sender: ReplicaId, now: float) -> list[Effect]:
        """Answer with reports on all present nodes."""
        reports = member_reports(self._members, sender, now)
        return [Answer(sender, DigestReply(digest.number, reports))]

    def answered(self, reply: DigestReply, sender: ReplicaId) -> PendingQuestion | None:
        """Return the pending question that this answers, and remove it; None if there is none."""
        question = self._questions.get(reply.number)
        if question is None or question.target != sender.node:
            self._members.counters["digest-unasked"] += 1
            return None
        return self._questions.pop(reply.number)

    def changed(self, peer: Peer) -> None:
        """Reset the interval of exchanges with this peer, because one was useful."""
        peer.back_off = 0.0
