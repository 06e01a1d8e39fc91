"""Keeps a service listed whose hosts still serve, although their agents are lost.

A firewall rule or a bad rollout can silence agents and leave their services reachable. Such a node
goes down as any other. But its instances stay while their ports accept connections, and their
service has no usable instance on an alive node: that one might be their successor. Their
own agent cannot apply a traffic rule, so a pause ends them.
"""

import heapq
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import cache
from itertools import chain, islice, zip_longest
from math import inf
from operator import attrgetter
from typing import Protocol

from discoagent.core.effects import DialOutcome, Effect, NodeState, TryPort
from discoagent.core.entry import Entry, Kind
from discoagent.core.index import Kept
from discoagent.core.membership import Membership
from discoagent.core.node import Node
from discoagent.core.peer import NEVER, PRESENT, Peer
from discoagent.core.verdict import down_at

INSTANCES_MAX = 20_000  # of all lost peers; each peer has an equal share
REVIEWED_PER_SECOND = 10_000  # instances; with more of them, reviews are further apart
ATTEMPTS_TOGETHER = 128  # each takes a descriptor
REPEATS_PER_INTERVAL = 100  # of this agent to all ports, and of all agents to one port
SECOND_OPINIONS = 8  # other ports of a host that are tried when one falls silent
_TRIED_AT = attrgetter("tried_at")


class InstanceReader(Protocol):
    """Reads the bodies of instances, which are opaque to the core."""

    def is_usable(self, instance: Entry) -> bool:
        """Return whether an instance may get calls."""

    def is_paused(self, node: str, instance: Entry) -> bool:
        """Return whether a traffic rule pauses an instance, whatever its own node has shown."""

    def ports(self, endpoint: str, instances: Iterable[Entry]) -> Iterable[tuple[Entry, int]]:
        """Return the usable instances at the address of this endpoint, each with its port."""


@dataclass(slots=True)
class _Port:
    """What the attempts to connect to one port have shown."""

    attempt: TryPort
    accepts: bool | None = None  # None before the first outcome
    tried_at: float = NEVER  # NEVER: it is due, whatever the pace
    failing_since: float = inf


@dataclass(slots=True)
class _Host:
    """The host of a lost peer."""

    ports: dict[int, _Port] = field(default_factory=dict)
    served_at: float = NEVER  # the start of the last accepted attempt; NEVER once it has failed

    def serves(self, port: int) -> bool:
        """Return whether a port counts as open. Until its first turn, it does if another one is."""
        return self.served_at != NEVER and self.ports[port].accepts is not False


class Keeper:
    """Decides which ports of lost peers are tried when, and which instances stay."""

    def __init__(self, members: Membership) -> None:
        self.reader: InstanceReader | None = None
        self.pending: dict[TryPort, float] = {}  # attempts in flight, and when each began
        self._members = members
        self._candidates: dict[str, tuple[_Host, list[tuple[Entry, int]]]] = {}  # by node
        self._hosts: dict[str, _Host] = {}  # by endpoint; a renamed host has several nodes
        self._ports: list[_Port] = []
        self._review_at = self._repeated_until = NEVER

    def kept(self, node: Node) -> Kept:
        """Return the instances that stay if this node goes down, or its handover expires."""
        if self.reader is None or node.name not in self._candidates:
            return {}
        host, instances = self._candidates[node.name]
        serving = (entry for entry, port in instances if host.serves(port))
        return {it.key: it for it in serving if not self.reader.is_paused(node.name, it)}

    def remove_paused(self) -> list[Effect]:
        """Remove the kept instances that a new pause selects, without waiting for a review."""
        members = self._members
        down = [it for it in members.down.values() if it.node.has_kept]
        return [effect for it in down for effect in members.keep(it, self.kept(it.node))]

    def tick(self, doubtful: list[Peer], now: float) -> list[Effect]:
        """Remove the instances that no longer stay, and try the ports that are due."""
        if self.reader is None or not (doubtful or self._candidates or self._members.handovers):
            return []
        effects = self._review(self.reader, doubtful, now) if now >= self._review_at else []
        return effects + self._begin_attempts(now) if self._ports else effects

    # ---- the instances

    def _review(self, reader: InstanceReader, doubtful: list[Peer], now: float) -> list[Effect]:
        members = self._members
        peers = {it.node.name: it for it in doubtful if self._is_lost(it, now)}
        for name in members.handovers.keys() & members.peers.keys():
            if self._has_stalled(members.peers[name].node, now):
                peers[name] = members.peers[name]
        self._find_candidates(reader, [peers[it] for it in sorted(peers)], now)
        down = (it for it in peers.values() if it.state is NodeState.DOWN)
        return [effect for it in down for effect in members.keep(it, self.kept(it.node))]

    def _is_lost(self, peer: Peer, now: float) -> bool:
        """Return whether a peer is down with kept instances, or will be down soon."""
        if peer.state not in PRESENT:
            return peer.node.has_kept
        timing = self._members.timing
        is_silent = peer.state is not NodeState.ALIVE
        return is_silent and down_at(peer, timing) <= now + timing.suspect_after

    def _has_stalled(self, node: Node, now: float) -> bool:
        """Return whether a handover expires soon: each new agent may crash before its sync."""
        return node.held is not None and node.held_until <= now + self._members.timing.suspect_after

    def _find_candidates(self, reader: InstanceReader, lost: list[Peer], now: float) -> None:
        """Collect the instances that stay if their ports accept, and those ports."""
        lost = list(filter(self._has_telling_ports, lost))
        is_served = cache(lambda service: any(map(reader.is_usable, self._living(service))))
        before, self._hosts, self._candidates = self._hosts, {}, {}
        reviewed = 0
        for peer in lost:
            endpoint = peer.endpoint
            instances = list(islice(_unchanged_instances(peer.node), INSTANCES_MAX // len(lost)))
            reviewed += len(instances)
            found = list(reader.ports(endpoint, (it for it in instances if not is_served(it.name))))
            if found:
                known = before.get(endpoint) or _Host()
                host = self._hosts.setdefault(endpoint, _Host({}, known.served_at))
                for _, port in found:
                    host.ports[port] = known.ports.get(port) or _Port(TryPort(endpoint, port))
                self._candidates[peer.node.name] = host, found
        # The hosts take turns, so that each has an answer before its node is down.
        turns = zip_longest(*(it.ports.values() for it in self._hosts.values()))
        self._ports = list(filter(None, chain.from_iterable(turns)))
        self._review_at = now + reviewed / REVIEWED_PER_SECOND

    def _has_telling_ports(self, peer: Peer) -> bool:
        """Return false if the address may be another host's, or if the host may be frozen.

        The kernel of a frozen host accepts connections on all its ports, as on the agent's own.
        """
        members = self._members
        there = members.peer_at(peer.endpoint)
        is_reused = there is not None and there is not peer and there.state in PRESENT
        is_own = peer.heard_from == peer.endpoint != members.endpoint and not is_reused
        is_mute = peer.port.outcome is DialOutcome.MUTE or (peer.is_refusing and peer.port.is_mute)
        return members.timing.isolation_grace > 0 and is_own and not is_mute

    def _living(self, service: str) -> Iterator[Entry]:
        """Yield the instances of a service that this node and the alive ones vouch for."""
        members, group = self._members, (Kind.SERVICE, service)
        for node in members.index.holders(group):
            if node is members.me or members.peers[node.name].state is NodeState.ALIVE:
                yield from (entry for _, entry in node.chain.group(group))

    # ---- the ports

    def _begin_attempts(self, now: float) -> list[Effect]:
        """Try new and doubtful ports at once, and repeat the others at an even pace."""
        interval = self._members.timing.heartbeat_interval
        horizon = now - interval * max(1, len(self._members.peers) / REPEATS_PER_INTERVAL)
        self._repeated_until = max(self._repeated_until, now - interval / 2)
        pending = self.pending
        due = (it for it in self._ports if it.tried_at <= horizon and it.attempt not in pending)
        effects: list[Effect] = []
        for port in heapq.nsmallest(ATTEMPTS_TOGETHER - len(pending), due, _TRIED_AT):
            if port.tried_at != NEVER:
                if self._repeated_until >= now:
                    break
                self._repeated_until += interval / REPEATS_PER_INTERVAL
            port.tried_at = pending[port.attempt] = now
            effects.append(port.attempt)
        return effects

    def on_outcome(self, attempt: TryPort, outcome: DialOutcome | None, now: float) -> None:
        """Record an outcome. A refusal counts at once, and silence after `down_after`."""
        began_at = self.pending.pop(attempt)
        host = self._hosts.get(attempt.endpoint)
        port = host.ports.get(attempt.port) if host else None
        if host is None or port is None:
            return
        if outcome is DialOutcome.OPEN:
            port.accepts, port.failing_since = True, inf
            host.served_at = max(host.served_at, began_at)
        elif outcome is DialOutcome.SILENT and port.accepts:
            port.failing_since = min(port.failing_since, began_at)
            self._on_silence(host, port, now)
        elif outcome is not None:
            port.accepts = False

    def _on_silence(self, host: _Host, port: _Port, now: float) -> None:
        """Try a silent port again or end it; and its host, if no other port has answered since."""
        is_host_silent = host.served_at <= port.failing_since
        if now - port.failing_since > self._members.timing.down_after:
            port.accepts = False
            if is_host_silent:  # to await each of its ports would take long
                host.served_at = NEVER
            return
        others = (it for it in host.ports.values() if it.accepts and is_host_silent)
        for it in (port, *islice(others, SECOND_OPINIONS)):
            it.tried_at = NEVER


def _unchanged_instances(node: Node) -> Iterator[Entry]:
    """Yield the visible instances of a node, except those that its chain has changed or ended.

    A chain that is not settled may still get the instances of the previous incarnation.
    """
    groups = (it for it in node.groups() if it[0] is Kind.SERVICE)
    visible = (entry for group in groups for _, entry in node.group(group))
    if not node.hidden:
        return visible
    is_complete, find = node.settled or node.rebooted, node.chain.get
    return (it for it in visible if (now := find(it.key)) == it or not (now or is_complete))
