"""Whether this agent gives up its node name, after a refusal or on meeting a clone.

Giving up is the effect `NameConflict`, which ends the agent.
"""

from typing import NamedTuple

from discoagent.core.effects import Effect, NameConflict
from discoagent.core.entry import ReplicaId
from discoagent.core.greeter import GREETING_TIMEOUT, Greeter
from discoagent.core.member_reports import same_address
from discoagent.core.membership import Membership
from discoagent.core.messages import Hello
from discoagent.core.peer import NEVER, PRESENT

NAME_REFUSED_SECONDS = 10.0  # for a peer that has greeted us to accept a name that another refused
LOSER_SECONDS = NAME_REFUSED_SECONDS + GREETING_TIMEOUT  # within which a refused clone ends


class NameRefusal(NamedTuple):
    """A refusal of our name that another peer may still overrule."""

    refused_by: ReplicaId
    text: str
    refused_at: float


class NameConflictResolver:
    """Decides whether another agent has the better claim to our name."""

    def __init__(self, members: Membership, greeter: Greeter) -> None:
        self._members = members
        self._greeter = greeter
        self._undecided_refusal: NameRefusal | None = None
        self._last_clone: ReplicaId | None = None
        self._yields_to_last_clone = False
        # Until then a clone that has lost may still run: it refuses us, and so do its peers.
        self._ignores_refusals_until = NEVER

    def on_clone_hello(self, hello: Hello, clone: ReplicaId, now: float) -> list[Effect]:
        """Process a Hello with our own node name and node key, and note which agent must yield."""
        members, has_joined = self._members, self._greeter.has_joined
        if hello.cluster != members.cluster:
            return []
        is_higher = clone.incarnation > members.id.incarnation
        clone_has_joined = bool(hello.set_digest)
        if hello.endpoint == members.endpoint:  # `greet_own_endpoint` alone decides
            self._note_clone(clone, now, wins=True)
        elif clone_has_joined and has_joined:  # the lower one ends when the higher one answers
            self._note_clone(clone, now, wins=not is_higher)
            return self._greeter.greet_unless_pending(hello.endpoint, now)
        elif not clone_has_joined and (has_joined or is_higher):  # our refusal ends the clone
            self._note_clone(clone, now, wins=True)
        elif clone_has_joined:
            self._note_clone(clone, now, wins=False)
        return []

    def _note_clone(self, clone: ReplicaId, now: float, *, wins: bool) -> None:
        self._last_clone, self._yields_to_last_clone = clone, not wins
        self._ignores_refusals_until = now + LOSER_SECONDS if wins else NEVER

    def conflict_with_namesake(
        self, namesake: ReplicaId, endpoint: str, text: str
    ) -> NameConflict | None:
        """Return the conflict if the refusal by an agent with our own name ends us at once."""
        if endpoint == self._members.endpoint:
            return NameConflict(same_address(namesake.node))
        yields = namesake == self._last_clone and self._yields_to_last_clone
        return NameConflict(text) if yields else None

    def on_name_refused(self, refused_by: ReplicaId, text: str, now: float) -> None:
        """Record a refusal of our name, unless an earlier one is undecided.

        The first one by a newer namesake counts as a win: that agent ends as soon as it greets us.
        """
        own = self._members.id
        if refused_by.node == own.node and refused_by > own and refused_by != self._last_clone:
            self._note_clone(refused_by, now, wins=True)
        if self._undecided_refusal is None:
            self._undecided_refusal = NameRefusal(refused_by, text, now)

    def decide(self, now: float) -> list[Effect]:
        """End this agent if a peer has refused its name, and no other has accepted it in time."""
        refusal = self._undecided_refusal
        if refusal is None:
            return []
        has_peers = any(peer.state in PRESENT for peer in self._members.peers.values())
        if now < self._ignores_refusals_until or (has_peers and self._greeter.has_joined):
            self._undecided_refusal = None
            return []
        waited = now - refusal.refused_at
        if has_peers:  # they have only greeted us, as one of their seeds, and are greeted in return
            may_be_accepted = waited < NAME_REFUSED_SECONDS
        else:
            may_be_accepted = self._greeter.awaits_answers and waited < GREETING_TIMEOUT
        return [] if may_be_accepted else [NameConflict(refusal.text)]
