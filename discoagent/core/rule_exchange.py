"""Keeps a node's traffic rules equal to those of its peers. Pure.

The member record shows a map only after each instance has its effect, so it is an acknowledgement.

A handshake shows the latest version of each side. The side that is behind asks for the map, and
*withholds* its chain until it has applied that. So a new or rebooted host shows nobody an instance
as usable that a rule pauses.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import islice
from math import inf

from discoagent.core import traffic
from discoagent.core.digest import mix, name_hash
from discoagent.core.effects import Effect, Send
from discoagent.core.entry import MemberRecord, ReplicaId
from discoagent.core.messages import Envelope, Hello, SyncRequest, Welcome
from discoagent.core.peer import PRESENT
from discoagent.core.replica import Replica
from discoagent.core.traffic import Extent, Rule, RuleMap, TrafficRules

DRAWN = 3  # peers in a round of repair, so a laggard gets about as many copies in any cluster
DEFERRED_MAX = 1_024  # further peers repeat their requests


class RuleExchange:
    """One incarnation's part in the exchange. `now` is the time on the shell's monotonic clock.

    After a change of the map, the shell applies it to the instances, and then calls `on_applied`.
    """

    def __init__(self, replica: Replica, rules: RuleMap) -> None:
        self._replica, self.rules = replica, rules
        self._rounds = 0
        self._first_met_at = inf
        self._met: set[str] | None = set()  # the only peers that are served; None: all are
        self._asked: dict[str, int] = {}  # their latest versions; empty unless we withhold
        self._has_answer = False
        self._deferred: dict[str, Envelope] = {}

    # ---- changes

    def change(self, rule: Rule, now: float) -> tuple[list[Rule], list[Effect]]:
        """Make an operator's change; return the rules that have changed, and the effects."""
        message = TrafficRules(Extent.SOME, 0, ((rule, rule.for_ms),))
        changed = self.rules.merge(message, now)
        endpoints = tuple(endpoint for endpoint, _ in self._peers())
        return changed, [Send(endpoints, message)] if endpoints else []

    def on_rules(
        self, message: TrafficRules, sender: ReplicaId, now: float, wall_ms: int
    ) -> tuple[list[Rule], list[Effect]]:
        """Merge the rules of a peer; return those that have changed, and the effects."""
        if message.latest > wall_ms + traffic.AHEAD_MS_MAX:
            self._replica.counters["rules-ahead"] += 1
            return [], []
        changed = self.rules.merge(message, now)
        if self._asked and message.extent is not Extent.SOME:
            self._has_answer |= message.latest >= max(self._asked.values())
        is_asked = message.extent is Extent.ASKING
        return changed, self._send([sender.node], Extent.ALL, now) if is_asked else []

    def on_applied(self) -> MemberRecord | None:
        """Process that each instance has the map; return the new member record, if it differs."""
        if self._has_answer:
            self.stop_withholding()
        record = self._replica.own.record
        if record is None or self.rules.feature in record.features:
            return None
        others = (it for it in record.features if not it.startswith(traffic.FEATURE))
        return replace(record, features=(*others, self.rules.feature))

    def repair(self, now: float) -> list[Effect]:
        """Run one round: send the map to those of a few peers that have another one."""
        if now - self._first_met_at > self._replica.timing.down_after:
            self._met = None
        if self._asked:  # a request or its answer may be lost
            return self._send(self._asked, Extent.ASKING, now)
        if not self.rules.latest:
            return []
        self._rounds += 1
        drawn = islice(self._peers(mix(name_hash(self._replica.id.node) ^ self._rounds)), DRAWN)
        endpoints = tuple(endpoint for endpoint, it in drawn if it != self.rules.feature)
        return [Send(endpoints, self.rules.message(Extent.ALL, now))] if endpoints else []

    @property
    def has_copy_at_peer(self) -> bool:
        """True if a present peer has the same map."""
        return any(feature == self.rules.feature for _, feature in self._peers())

    def _peers(self, start: int = 0) -> Iterator[tuple[str, str]]:
        """Yield the endpoint and the feature of each present peer whose release has rules."""
        names = list(dict.fromkeys(self._replica.reached().values()))
        start %= len(names) or 1
        for peer in filter(None, map(self._replica.peer, names[start:] + names[:start])):
            if feature := traffic.feature_of(peer.features):
                yield peer.endpoint, feature

    def _send(self, nodes: Iterable[str], extent: Extent, now: float) -> list[Effect]:
        peers = filter(None, map(self._replica.peer, nodes))
        endpoints = tuple(it.endpoint for it in peers if it.state in PRESENT)
        return [Send(endpoints, self.rules.message(extent, now))] if endpoints else []

    # ---- the handshake

    @property
    def is_withholding(self) -> bool:
        """True while a later map is awaited. The shell ends that after `down_after`."""
        return bool(self._asked)

    def on_handshake(self, message: Hello | Welcome, sender: ReplicaId, now: float) -> list[Effect]:
        """Ask a peer for its map if that has a later change. Call it after `Replica.receive`."""
        peer = self._replica.peer(sender.node)
        if peer is None or peer.replica != sender or peer.state not in PRESENT:
            return []
        if self._met is not None:
            self._met.add(sender.node)
            self._first_met_at = min(self._first_met_at, now)
        version = traffic.latest_of(message.features)
        # A peer is asked again, because the first request may have arrived before it knew us.
        may_ask = sender.node in self._asked or len(self._asked) < DRAWN
        if version <= self.rules.latest or not may_ask:
            return []
        self._asked[sender.node], self._has_answer = version, False
        return self._send([sender.node], Extent.ASKING, now)

    def defers(self, envelope: Envelope) -> bool:
        """Return whether a message must wait; `take_deferred` returns it later."""
        sender = envelope.sender
        if type(envelope.message) is not SyncRequest or sender is None or self._serves(sender.node):
            return False
        if len(self._deferred) < DEFERRED_MAX:
            self._deferred[sender.node] = envelope
        return True

    def stop_withholding(self) -> None:
        """Serve the chain with the present rules. Its steps without them stay hidden."""
        self._asked.clear()
        self._has_answer = False
        self._replica.hide_early_steps()

    def take_deferred(self) -> list[Envelope]:
        """Return the messages that need not wait any longer, for `Replica.receive`."""
        return [self._deferred.pop(it) for it in list(self._deferred) if self._serves(it)]

    def _serves(self, node: str) -> bool:
        """Return whether a peer is served. Its request can overtake the Welcome with its rules."""
        return not self._asked and (self._met is None or node in self._met)
