"""Sender identity: binds each node's name to its key, and to the endpoint where it is reached.

`Envelope.key` is set if the peer made the connection, and `Envelope.via` if this node did.
"""

from discoagent.core.digest import fingerprint
from discoagent.core.effects import (
    Answer,
    Effect,
    HelloRefused,
    KeyReplaced,
    NodeState,
    Send,
)
from discoagent.core.entry import ReplicaId
from discoagent.core.greeter import Greeter
from discoagent.core.member_reports import name_in_use
from discoagent.core.membership import Membership
from discoagent.core.messages import (
    Envelope,
    Heartbeat,
    Hello,
    MemberReport,
    Notice,
    Refusal,
    RefusalKind,
    Standing,
    Welcome,
)
from discoagent.core.peer import PRESENT, Peer


class Identities:
    """Decides whether a message is from the node that it names."""

    def __init__(self, members: Membership, greeter: Greeter) -> None:
        self._members = members
        self._greeter = greeter
        self._proved: dict[str, ReplicaId] = {}  # newer incarnations that a node's key has shown

    def admits(self, envelope: Envelope) -> bool:
        """Return whether the message may be from the node that it names."""
        message, sender = envelope.message, envelope.sender
        if sender is None:
            name = message.node_hash if isinstance(message, Heartbeat) else 0
            peer = self._members.peers.get(self._members.names_by_hash.get(name, ""))
        else:
            peer = self._members.peers.get(sender.node)
        if peer is None:
            return not self._is_forged_refusal(envelope)
        if not envelope.via:
            return self._has_key(peer, envelope)
        if isinstance(message, Refusal | Notice):  # about this node, which any may send
            return True
        if isinstance(message, Welcome):
            return self._may_welcome(peer, message, sender)
        return peer.endpoint in envelope.via

    def _is_forged_refusal(self, envelope: Envelope) -> bool:
        """Return whether a refusal in our own name, which may end us, came from elsewhere."""
        message, sender, _, key, via = envelope
        if not isinstance(message, Refusal) or sender is None or not (key or via):
            return False
        return (
            sender.node == self._members.id.node
            and self._greeter.endpoint_of(message.number) not in via
        )

    def _has_key(self, peer: Peer, envelope: Envelope) -> bool:
        if not envelope.key or not peer.public_key or peer.public_key == envelope.key:
            return True
        if peer.state in PRESENT:
            return peer.is_key_outdated
        return isinstance(envelope.message, Hello)

    def _may_welcome(self, peer: Peer, welcome: Welcome, sender: ReplicaId | None) -> bool:
        """Return whether a welcome changes nothing about a bound name, or the node confirmed it."""
        if not peer.public_key or peer.state not in PRESENT:
            return True
        same = sender in (peer.replica, self._proved.get(peer.replica.node))
        return same and welcome.endpoint == peer.endpoint

    def is_clone(self, sender: ReplicaId, key: str) -> bool:
        """Return whether the sender is another agent with this node's name and key."""
        own = self._members.id
        return sender.node == own.node and sender != own and key == self._members.public_key

    def refuse(self, envelope: Envelope, now: float) -> list[Effect]:
        """Count a message that is not admitted; answer a Hello with the reason."""
        members, message, sender = self._members, envelope.message, envelope.sender
        members.counters["other-key" if envelope.key else "elsewhere"] += 1
        if isinstance(message, Welcome) and sender is not None:
            return self._report_copy(message, sender, now)
        if not isinstance(message, Hello) or sender is None:
            return []
        peer = members.peers[sender.node]
        # A node that was installed again waits until its former agent is down; a namesake ends.
        if peer.state is NodeState.ALIVE and peer.endpoint != message.endpoint:
            kind = RefusalKind.NAME
            text = name_in_use(sender.node, peer.endpoint, now - peer.liveness.alive_at)
        else:
            kind = RefusalKind.NODE_KEY
            text = (
                f"node {sender.node} at {message.endpoint} has another node key "
                f"({fingerprint(envelope.key.encode())}) than the one known at {peer.endpoint} "
                f"({fingerprint(peer.public_key.encode())}); if it was reinstalled, run: "
                f"discoctl forget {sender.node}"
            )
        refusal = Refusal(message.number, kind, members.cluster, text)
        note = HelloRefused(
            refusal.kind, message.endpoint, sender, message.cluster, text, by_us=True
        )
        return [Answer(sender, refusal), note]

    def _report_copy(self, welcome: Welcome, sender: ReplicaId, now: float) -> list[Effect]:
        """Tell a peer if its incarnation has answered at another endpoint too.

        That agent may never send a Hello, so only the peer can settle this.
        """
        members = self._members
        peer = members.peers[sender.node]
        if sender != peer.replica or not members.is_name_taken(sender, welcome.endpoint, now):
            return []
        report = MemberReport(sender, welcome.endpoint, welcome.clock, Standing.ALIVE, 0)
        return [Send((peer.endpoint,), Notice(report))]

    def bind(self, envelope: Envelope) -> list[Effect]:
        """Bind the sender's name to its key, once the message was processed."""
        key, sender = envelope.key, envelope.sender
        peer = self._members.peers.get(sender.node) if sender is not None and key else None
        if peer is None or sender is None:
            return []
        self._members.keyed = True
        if sender.incarnation > peer.replica.incarnation:
            self._proved[sender.node] = sender
            return []
        self._proved.pop(sender.node, None)
        if peer.replica != sender:
            return []
        peer.is_key_outdated = False
        if peer.public_key == key:
            return []
        former, peer.public_key = peer.public_key, key
        return [KeyReplaced(sender.node, former, key)] if former else []
