"""Probes of silent peers, as in SWIM (Das, Gupta, Motivala, DSN 2002).

A *direct* probe asks the silent peer itself, and names no nodes. An *indirect* probe asks a
*witness* for its reports on the named nodes. The failure detector evaluates the replies.
"""

import heapq
from collections.abc import Iterable, Iterator, Mapping
from itertools import cycle, islice

from discoagent.core.digest import mix
from discoagent.core.effects import Effect, NodeState, Probed, Send
from discoagent.core.entry import ReplicaId
from discoagent.core.limits import PROBED_MAX, WITNESSES
from discoagent.core.member_reports import member_report
from discoagent.core.membership import Membership
from discoagent.core.messages import MemberReport, Probe, ProbeReply
from discoagent.core.peer import NEVER, PRESENT, Peer, PendingQuestion
from discoagent.core.timing import CONNECT_TIMEOUT

PROBE_INTERVAL = 0.5  # between two rounds
ROUNDS_PER_DIRECT_PROBE = 2  # the peers that need a direct probe get one within so many rounds
EXPLAINED_PEERS_PER_SECOND = 1  # peers with an explained silence share this rate of rounds
EXPLAINED_PROBE_INTERVAL_MAX = 6.0
PROBE_TIMEOUT = 5.0
OPERATOR_PROBES_MAX = 1_024  # pending at a time


class Prober:
    """Sends probes, and matches their replies."""

    def __init__(self, members: Membership) -> None:
        self._members = members
        self._pending: dict[int, PendingQuestion] = {}
        self._operator_probes: dict[int, None] = {}  # their numbers, oldest first
        self._last_number = 0
        self._rounds = 0
        self._next_round_at = NEVER
        self._next_explained_round_at = NEVER

    def probe(self, peer: Peer, now: float) -> Effect:
        """Send a direct probe. Its reply proves that the peer is running now."""
        return self._send(peer, (), now)

    def on_link_up(self, endpoint: str, now: float) -> list[Effect]:
        """Probe a known peer over its new connection.

        Only a message tells the peer which of our connections is current, so that it can close the
        former one. Without changes to push, there would be no message.
        """
        peer = self._members.peer_at(endpoint)
        if peer is None or peer.state not in PRESENT or not peer.handshake_done:
            return []  # a Hello is pending
        return [self.probe(peer, now)]

    def probe_silent(self, silent: list[Peer], now: float) -> list[Effect]:
        """Send a round of indirect and direct probes for the silent peers, if one is due."""
        if not silent or now < self._next_round_at:
            return []
        self._next_round_at = now + PROBE_INTERVAL
        self._rounds += 1
        for number, probe in list(self._pending.items()):
            if now - probe.sent_at > PROBE_TIMEOUT:
                del self._pending[number]
        subjects = [peer for peer in silent if _needs_each_round(peer, now)]
        if now >= self._next_explained_round_at:
            interval = (len(silent) - len(subjects)) / EXPLAINED_PEERS_PER_SECOND
            self._next_explained_round_at = now + min(interval, EXPLAINED_PROBE_INTERVAL_MAX)
            subjects = silent
        effects = self._probe_indirectly(subjects, silent, now) if subjects else []
        return effects + self._probe_directly(silent, now)

    def _probe_directly(self, silent: list[Peer], now: float) -> list[Effect]:
        """Probe some of the silent peers that no witness hears, and that may be running."""
        probe_after = self._members.timing.probe_after
        unheard = [
            peer
            for peer in silent
            if now - peer.liveness.indirect_at > probe_after
            and not (peer.liveness.is_stopping or peer.is_refusing)
        ]
        count = max(WITNESSES, -(-len(unheard) // ROUNDS_PER_DIRECT_PROBE))
        due = [peer for peer in unheard if _may_be_blocked(peer) or not peer.is_silence_explained]
        return [self.probe(peer, now) for peer in self._least_recently_probed(due, count)]

    def _probe_indirectly(
        self, subjects: list[Peer], silent: list[Peer], now: float
    ) -> list[Effect]:
        """Ask witnesses about all `subjects`, in several probes if necessary."""
        effects: list[Effect] = []
        starts = range(0, len(subjects), PROBED_MAX)
        count = -(-WITNESSES // len(starts))  # for each probe
        candidates = self._witness_candidates(silent)
        oldest = self._least_recently_probed(list(candidates.values()), 2 * count * len(starts))
        rotation = cycle(oldest)
        for start in starts:
            batch = subjects[start : start + PROBED_MAX]
            names = tuple(peer.replica.node for peer in batch)
            witnesses = self._choose_witnesses(batch, candidates, rotation, count)
            effects += [self._send(witness, names, now) for witness in witnesses]
        return effects

    def _witness_candidates(self, silent: list[Peer]) -> dict[str, Peer]:
        """Return the peers with recent heartbeats, by name."""
        unheard = {peer.replica.node for peer in silent}
        return {
            name: peer
            for name, peer in self._members.peers.items()
            if peer.state is NodeState.ALIVE and name not in unheard
        }

    def _choose_witnesses(
        self,
        subjects: list[Peer],
        candidates: dict[str, Peer],
        rotation: Iterator[Peer],
        count: int,
    ) -> list[Peer]:
        """Choose about half among the last reporters of the subjects, and the rest in rotation."""
        longest_silent_first = sorted(subjects, key=lambda peer: peer.liveness.alive_at)
        names = (peer.liveness.reported_by for peer in longest_silent_first)
        reporters = dict.fromkeys(name for name in names if name in candidates)
        half = (count + self._rounds % 2) // 2  # rounded up in every other round
        chosen = {name: candidates[name] for name in islice(reporters, half)}
        for peer in islice(rotation, 2 * count):
            if len(chosen) < count:
                chosen[peer.replica.node] = peer
        return list(chosen.values())

    def _least_recently_probed(self, peers: list[Peer], count: int) -> list[Peer]:
        """Choose the peers whose last probe is oldest. Each node breaks ties in its own order."""
        salt = mix(self._members.me.hash)
        return heapq.nsmallest(
            count, peers, key=lambda peer: (peer.probed_at, mix(peer.node.hash ^ salt))
        )

    def _send(self, target: Peer, names: tuple[str, ...], now: float) -> Effect:
        number = self._last_number = self._last_number + 1
        now_real = self._members.now_real
        self._pending[number] = PendingQuestion(number, now, now_real, target.replica.node, names)
        target.probed_at = now
        return Send((target.endpoint,), Probe(number, names))

    def take_pending(self, number: int, sender: ReplicaId) -> PendingQuestion | None:
        """Remove and return the probe that a reply answers; None if the sender was not asked."""
        probe = self._pending.pop(number, None)
        if probe is None or probe.target != sender.node:
            self._members.counters["probe-unasked"] += 1
            return None
        return probe

    def reports_on(self, names: Iterable[str], now: float) -> tuple[MemberReport, ...]:
        """Return our reports on the nodes that a peer's probe names."""
        reports = (member_report(self._members, name, now) for name in names)
        return tuple(report for report in reports if report is not None)

    # ---- for operators

    def probe_for_operator(self, endpoint: str) -> tuple[int, list[Effect]]:
        """Ask the node at an endpoint how it sees this node. Return the probe's number too."""
        number = self._last_number = self._last_number + 1
        self._operator_probes[number] = None
        if len(self._operator_probes) > OPERATOR_PROBES_MAX:
            del self._operator_probes[next(iter(self._operator_probes))]
        return number, [Send((endpoint,), Probe(number, (self._members.id.node,)))]

    def take_operator_reply(
        self, reply: ProbeReply, sender: ReplicaId, extensions: Mapping[int, bytes]
    ) -> Probed | None:
        """Return the result if this reply answers an operator's probe, else None."""
        if reply.number not in self._operator_probes:
            return None
        del self._operator_probes[reply.number]
        own = self._members.id
        ages = [member.age_ms / 1000 for member in reply.members if member.replica == own]
        return Probed(reply.number, sender.node, ages[0] if ages else None, extensions)


def _needs_each_round(peer: Peer, now: float) -> bool:
    """Return whether a silence is unexplained, or may be so when an overdue dial ends.

    The verdict follows that dial's failure too soon to ask the witnesses only then.
    """
    is_dial_overdue = NEVER < peer.port.pending_since < now - CONNECT_TIMEOUT
    return is_dial_overdue or not peer.is_silence_explained


def _may_be_blocked(peer: Peer) -> bool:
    """Return whether a peer with an open port may only have a blocked heartbeat port.

    One probe after each accepted dial tests that. If the peer replies, the probes continue.
    """
    liveness = peer.liveness
    has_replied = liveness.direct_at < peer.probed_at <= liveness.answered_probe_at
    return peer.probed_at < peer.port.accepted_at or has_replied
