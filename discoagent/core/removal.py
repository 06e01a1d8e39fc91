"""Forgetting nodes on request: `discoctl forget NODE`. The request is a replicated entry."""

from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from discoagent.core.chain import FORGOTTEN_GROUP
from discoagent.core.effects import Effect, NodeState, StateChanged
from discoagent.core.entry import UNKNOWN, Cause, CauseWord, Entry, Kind, ReplicaId
from discoagent.core.limits import FORGOTTEN_MAX
from discoagent.core.membership import Membership
from discoagent.core.peer import PRESENT, Peer

# The cause of a request that spares a node on each agent where it is present or has kept instances.
ONLY_IF_ABSENT = CauseWord.NODE_DOWN


class PendingRemoval(NamedTuple):
    """A forget request that may still be applied here, and when it arrived."""

    replica: ReplicaId
    by: ReplicaId
    actor: bytes
    at: float
    is_forced: bool = True  # see ONLY_IF_ABSENT


class MemberRemoval:
    """Issues forget requests, applies those of peers, and removes its own when they expire."""

    def __init__(self, members: Membership) -> None:
        self._members = members
        self.pending: dict[str, PendingRemoval] = {}
        self._issued: dict[str, float] = {}  # times of our own requests

    def forget(self, node: str, cause: Cause, now: float) -> list[Effect]:
        """Forget a node that is not alive, and request the same of all peers.

        If it is unknown here, the request covers each incarnation that began before `cause`.
        """
        members = self._members
        peer = members.peers.get(node)
        assert peer is None or peer.state is not NodeState.ALIVE
        if len(self._issued) >= FORGOTTEN_MAX:
            self._drop(next(iter(self._issued)))
        until_now = ReplicaId(node, max(members.latest(node), cause.at * 1000))
        members.own.put(forget_request(until_now if peer is None else peer.replica), cause)
        self._issued[node] = now
        if peer is None:
            return []
        return self._forget_peer(peer, "this node", cause.actor, now)

    def apply_requests(self, now: float) -> list[Effect]:
        """Apply the requests that arrived since the last call."""
        if not self._members.forget_requests:  # the usual case
            return []
        requests, self._members.forget_requests = self._members.forget_requests, []
        names: dict[str, None] = {}
        for by, entry, cause in requests:
            assert isinstance(entry.body, ReplicaId)
            names[entry.body.node] = None
            word, actor, _ = cause or UNKNOWN
            self._take(PendingRemoval(entry.body, by, actor, now, word != ONLY_IF_ABSENT))
        return self._apply_all(names, now)

    def tick(self, now: float) -> list[Effect]:
        """Apply pending requests, and remove our own that have expired."""
        over = now - self._members.timing.forget_after
        for node, at in list(self._issued.items()):
            peer = self._members.peers.get(node)
            if at < over or (peer is not None and peer.liveness.alive_at > at):
                self._drop(node)
        return self.apply_requests(now) + self._apply_all(self.pending, now)

    def _apply_all(self, nodes: Iterable[str], now: float) -> list[Effect]:
        effects: list[Effect] = []
        for node in list(nodes):
            if (pending := self.pending.get(node)) is not None:
                effects += self._apply(node, pending, now)
        return effects

    def _take(self, pending: PendingRemoval) -> None:
        node = pending.replica.node
        known = self.pending.get(node)
        is_weaker = known is not None and _strength(known) > _strength(pending)
        if is_weaker or node == self._members.id.node:
            return
        if known is None and len(self.pending) >= FORGOTTEN_MAX:
            self._members.counters["too-many-verdicts"] += 1
            return
        self.pending[node] = pending

    def _apply(self, node: str, pending: PendingRemoval, now: float) -> list[Effect]:
        """Apply a request if the node is not alive; drop it if it is obsolete."""
        peer = self._members.peers.get(node)
        if now - pending.at > self._members.timing.forget_after:
            del self.pending[node]
            return []
        if peer is None:
            return []
        if _is_obsolete(peer, pending) or not self._is_in_force(pending):
            del self.pending[node]
            return []
        is_listed = peer.state in PRESENT or peer.node.count(Kind.SERVICE)
        if peer.state is NodeState.ALIVE or (is_listed and not pending.is_forced):
            return []
        silence = now - peer.liveness.alive_at
        if peer.state in PRESENT and silence < self._members.timing.down_after:
            return []
        del self.pending[node]
        return self._forget_peer(peer, pending.by.node, pending.actor, now)

    def _forget_peer(self, peer: Peer, asked_on: str, actor: bytes, now: float) -> list[Effect]:
        evidence = f"forgotten by an operator on {asked_on}"
        effects = self._members.forget(peer, evidence, _hiding(actor), now)
        return [replace(it, by_operator=True) if type(it) is StateChanged else it for it in effects]

    def _is_in_force(self, pending: PendingRemoval) -> bool:
        """Return whether the request still exists on the node that issued it, as far as we know."""
        holder = self._members.peers.get(pending.by.node)
        if holder is None or holder.replica != pending.by or holder.state not in PRESENT:
            return True
        request = forget_request(pending.replica)
        return holder.node.chain.get(request.key) == request

    def _drop(self, node: str) -> None:
        del self._issued[node]
        self._members.own.withdraw((*FORGOTTEN_GROUP, node), UNKNOWN)


def _strength(pending: PendingRemoval) -> tuple[bool, int]:
    return pending.is_forced, pending.replica.incarnation


def _is_obsolete(peer: Peer, pending: PendingRemoval) -> bool:
    """Return whether the node has a newer incarnation, or gave a sign after the request."""
    is_replaced = peer.replica.incarnation > pending.replica.incarnation
    return is_replaced or peer.liveness.alive_at > pending.at


def _hiding(actor: bytes) -> Cause:
    """Return the cause for hiding the entries; each agent adds its own time."""
    return Cause(CauseWord.NODE_FORGOTTEN, actor, 0)


def forget_request(replica: ReplicaId) -> Entry:
    """Return the entry that requests to forget this incarnation."""
    return Entry(Kind.FORGOTTEN, FORGOTTEN_GROUP[1], replica.node, b"", replica)
