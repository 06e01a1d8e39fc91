"""Keeps a service listed whose hosts still serve, although their agents are lost.

A firewall rule or a bad rollout can silence agents and leave their services reachable. Such a node
goes down as any other. But its instances stay while their ports accept connections, and their
service has no usable instance on an alive node: that one might be their successor. Their
own agent cannot apply a traffic rule, so a pause ends them.
"""

import heapq
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cache
from itertools import chain, islice
from math import inf
from operator import attrgetter
from typing import Protocol

from discoagent.core.effects import Dial, DialOutcome, Effect, Emit, NodeState, TryPort
from discoagent.core.entry import CauseWord, Entry, Kind
from discoagent.core.index import Kept
from discoagent.core.membership import Membership
from discoagent.core.node import Node
from discoagent.core.peer import NEVER, PRESENT, Peer
from discoagent.core.timing import CALM_TICK, LONG_CONNECT_TIMEOUT
from discoagent.core.verdict import down_at

INSTANCES_MAX = 20_000  # of all lost peers; if they have more, each gets an equal share
NODE_INSTANCES_MAX = 4_000  # they are reviewed in one step
REVIEWED_PER_SECOND = 4_000  # instances; beyond that, the peers take turns
ATTEMPTS_TOGETHER = 128  # each takes a descriptor
REPEATS_PER_INTERVAL = 100  # of this agent to all ports, and of all agents to one port
SECOND_OPINIONS = 8  # other ports of a host that are tried when one falls silent
BUSY_SECONDS_MAX = 60.0  # of a silent port on a host that refuses: a firewall may refuse for it
_URGENCY, _REVIEWED_AT = attrgetter("tried_at", "turn"), attrgetter("reviewed_at")


class InstanceReader(Protocol):
    """Reads the bodies of instances, which are opaque to the core."""

    def is_usable(self, instance: Entry) -> bool:
        """Return whether an instance may get calls."""

    def is_paused(self, node: str, instance: Entry) -> bool:
        """Return whether a traffic rule pauses an instance, whatever its own node has shown."""

    def tags(self, instance: Entry) -> Collection[str]:
        """Return the tags of an instance."""

    def ports(self, endpoint: str, instances: Iterable[Entry]) -> Iterable[tuple[Entry, int]]:
        """Return the usable instances at the address of this endpoint, each with its port."""


@dataclass(slots=True)
class _Port:
    """What the attempts to connect to one port have shown."""

    attempt: TryPort
    turn: int  # its rank on its host: each host gets an answer before any gets a second one
    accepts: bool | None = None  # None before the first outcome
    tried_at: float = NEVER  # NEVER: it is due, whatever the pace
    failing_since: float = inf
    host_refused_at: float = NEVER  # the last known refusal at the agent's port


@dataclass(slots=True)
class _Host:
    """The host of a lost peer. `instances` stay if their ports accept."""

    peer: Peer
    endpoint: str
    instances: list[tuple[Entry, int]] = field(default_factory=list)
    reviewed_at: float = NEVER
    ports: dict[int, _Port] = field(default_factory=dict)
    served_at: float = NEVER  # the start of the last accepted attempt; NEVER once it has failed

    def set_instances(self, instances: list[tuple[Entry, int]], now: float) -> None:
        """Replace the instances, and remember only their ports."""
        known, name = self.ports, self.peer.node.name
        self.instances, self.reviewed_at = instances, now
        self.ports = {
            port: known.get(port) or _Port(TryPort(name, self.endpoint, port), turn)
            for turn, (_, port) in enumerate(instances)
        }

    def serves(self, port: int) -> bool:
        """Return whether a port counts as open. Until its first turn, it does if another one is."""
        return self.served_at != NEVER and self.ports[port].accepts is not False


class KeptInstances:
    """Decides which ports of lost peers are tried when, and which instances stay."""

    def __init__(self, members: Membership) -> None:
        self.reader: InstanceReader | None = None
        self.lacks: Callable[[str], bool] = lambda _: False  # whether a node's changes are awaited
        self.pending: dict[TryPort, float] = {}  # attempts in flight, and when each began
        self._members = members
        self._hosts: dict[str, _Host] = {}  # by node
        self._reviewed_until = self._repeated_until = NEVER

    def kept(self, node: Node) -> Kept:
        """Return the instances that stay if this node goes down, or its handover expires."""
        if self.reader is None or (host := self._hosts.get(node.name)) is None:
            return {}
        serving = (entry for entry, port in host.instances if host.serves(port))
        return {it.key: it for it in serving if not self.reader.is_paused(node.name, it)}

    def remove_paused(self) -> list[Effect]:
        """Remove the kept instances that a new pause selects, without waiting for a review."""
        return self._remove_ended(it.peer for it in self._hosts.values())

    def attribute_pauses(self, effects: list[Effect]) -> list[Effect]:
        """Give the cause `traffic` to the removals of a lost node's instances that a pause selects.

        Consumers may retain an instance that was merely lost. Its node could not apply the pause.
        """
        return [self._attributed(it) if isinstance(it, Emit) else it for it in effects]

    def _attributed(self, effect: Emit) -> Emit:
        reader, event, lost = self.reader, effect.event, effect.event.before
        if reader is None or lost is None or lost.kind is not Kind.SERVICE:
            return effect
        is_inferred = event.cause.word in (CauseWord.NODE_DOWN, CauseWord.UNKNOWN)
        if is_inferred and reader.is_paused(event.node, lost) and reader.is_usable(lost):
            return Emit(event._replace(cause=self._members.cause(CauseWord.TRAFFIC)))
        return effect

    def tick(self, doubtful: list[Peer], now: float) -> list[Effect]:
        """Remove the instances that no longer stay, and try the ports that are due."""
        if self.reader is None or not (doubtful or self._hosts or self._members.handovers):
            return []
        changed = self._update_hosts(doubtful, now) + self._review_in_turn(self.reader, now)
        return self._remove_ended(changed) + self._begin_attempts(now)

    def _remove_ended(self, peers: Iterable[Peer]) -> list[Effect]:
        down, keep = (it for it in peers if it.node.has_kept), self._members.keep
        removals = [effect for it in down for effect in keep(it, self.kept(it.node))]
        return self.attribute_pauses(removals)

    # ---- the instances

    def _update_hosts(self, doubtful: list[Peer], now: float) -> list[Peer]:
        """Follow the peers that are lost now; return those whose ports would prove nothing."""
        members, before = self._members, self._hosts
        silent = [it for it in doubtful if it.state in (NodeState.SUSPECT, NodeState.RESTARTING)]
        soon = now + self._lead(silent)
        lost = [it for it in silent if down_at(it, members.timing) <= soon]
        lost += (it for it in doubtful if it.node.has_kept)
        in_handover = filter(None, map(members.peers.get, members.handovers))
        lost += (it for it in in_handover if _has_stalled(it.node, soon))
        self._hosts = {}
        for peer in filter(self._has_telling_ports, lost):
            host = before.get(peer.node.name)
            if host is None or host.peer is not peer or host.endpoint != peer.endpoint:
                host = _Host(peer, peer.endpoint)
            self._hosts[peer.node.name] = host
        return [it for it in lost if it.node.name not in self._hosts]

    def _lead(self, silent: list[Peer]) -> float:
        """Return how long before a verdict the work begins, so that each peer has had its turn."""
        instances = min(sum(it.node.count(Kind.SERVICE) for it in silent), INSTANCES_MAX)
        work = instances / REVIEWED_PER_SECOND + len(silent) / ATTEMPTS_TOGETHER * CALM_TICK
        return self._members.timing.suspect_after + work

    def _review_in_turn(self, reader: InstanceReader, now: float) -> list[Peer]:
        """Find the instances that may stay, of the peers whose turn it is; return those peers."""
        if not self._hosts:
            return []
        is_served = cache(lambda service: any(self._living(reader, service, now)))
        share = NODE_INSTANCES_MAX
        if sum(it.peer.node.count(Kind.SERVICE) for it in self._hosts.values()) > INSTANCES_MAX:
            share = min(share, INSTANCES_MAX // len(self._hosts))
        self._reviewed_until = max(self._reviewed_until, now - CALM_TICK)
        reviewed = []
        for host in sorted(self._hosts.values(), key=_REVIEWED_AT):
            if self._reviewed_until >= now:
                break
            instances = list(islice(_unchanged_instances(host.peer.node), share))
            unserved = (it for it in instances if not is_served(it.name))
            host.set_instances(list(reader.ports(host.endpoint, unserved)), now)
            self._reviewed_until += len(instances) / REVIEWED_PER_SECOND
            reviewed.append(host.peer)
        return reviewed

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

    def _living(self, reader: InstanceReader, service: str, now: float) -> Iterator[Entry]:
        """Yield the usable instances of a service that this node and the alive ones vouch for."""
        members, group = self._members, (Kind.SERVICE, service)
        for node in members.index.holders(group):
            peer = None if node is members.me else members.peers[node.name]
            if peer is None or self._is_current(peer, now):
                usable = (it for _, it in node.chain.group(group) if reader.is_usable(it))
                yield from (it for it in usable if not reader.is_paused(node.name, it))

    def _is_current(self, peer: Peer, now: float) -> bool:
        """Return whether a peer is alive and, if it has just returned, its changes have arrived."""
        has_returned = now - peer.state_since < self._members.timing.isolation_grace
        return peer.state is NodeState.ALIVE and not (has_returned and self.lacks(peer.node.name))

    # ---- the ports

    def _begin_attempts(self, now: float) -> list[Effect]:
        """Try new and doubtful ports at once, and repeat the others at an even pace."""
        interval = self._members.timing.heartbeat_interval
        horizon = now - interval * max(1, len(self._members.peers) / REPEATS_PER_INTERVAL)
        self._repeated_until = max(self._repeated_until, now - interval / 2)
        ports = chain.from_iterable(it.ports.values() for it in self._hosts.values())
        due = [it for it in ports if it.tried_at <= horizon]
        first = heapq.nsmallest(ATTEMPTS_TOGETHER, due, _URGENCY)
        idle = [it for it in first if it.attempt not in self.pending]
        effects: list[Effect] = []
        doubted: dict[str, Peer] = {}  # the peers with a silent port, by endpoint
        for port in idle[: ATTEMPTS_TOGETHER - len(self.pending)]:
            if port.tried_at != NEVER:
                if self._repeated_until >= now:
                    break
                self._repeated_until += interval / REPEATS_PER_INTERVAL
            port.tried_at = self.pending[port.attempt] = now
            effects.append(port.attempt)
            if port.accepts and port.failing_since < inf:
                doubted[port.attempt.endpoint] = self._hosts[port.attempt.node].peer
        # In a large cluster, the dialler rarely dials a node that is down and refuses.
        refusing = (it for it, peer in doubted.items() if peer.node.has_kept and _refuses(peer))
        return effects + [Dial(it, LONG_CONNECT_TIMEOUT) for it in refusing]

    def on_outcome(self, attempt: TryPort, outcome: DialOutcome | None, now: float) -> None:
        """Record an outcome. A refusal counts at once, and silence after `down_after`."""
        began_at = self.pending.pop(attempt)
        host = self._hosts.get(attempt.node)
        port = host.ports.get(attempt.port) if host else None
        if host is None or port is None or port.attempt != attempt:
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
        """Try a silent port again or end it; and its host, if no other port has answered since.

        While the host refuses at the agent's port, it is up, and its server may only be busy.
        """
        members = self._members
        if _refuses(host.peer):
            port.host_refused_at = now - (members.now_real - host.peer.port.outcome_at_real)
        excused_until = min(port.host_refused_at, port.failing_since + BUSY_SECONDS_MAX)
        silent_since = max(port.failing_since, excused_until)
        is_host_silent = host.served_at <= silent_since
        if now - silent_since > members.timing.down_after:
            port.accepts = False
            if is_host_silent:  # to await each of its ports would take long
                host.served_at = NEVER
            return
        others = (it for it in host.ports.values() if it.accepts and is_host_silent)
        for it in (port, *islice(others, SECOND_OPINIONS)):
            it.tried_at = NEVER


def _refuses(peer: Peer) -> bool:
    return peer.port.outcome is DialOutcome.REFUSED


def _has_stalled(node: Node, soon: float) -> bool:
    """Return whether a handover expires soon: each new agent may crash before its sync."""
    return node.held is not None and node.held_until <= soon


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
