"""Sender identity: a name belongs to the key that used it first, until its node is down."""

import pytest

from discoagent.core.effects import Answer, HelloRefused, KeyReplaced, NodeState
from discoagent.core.entry import ReplicaId
from discoagent.core.greeter import Greeter
from discoagent.core.identity import Identities
from discoagent.core.membership import Membership
from discoagent.core.messages import (
    DeltaMessage,
    Envelope,
    Farewell,
    Heartbeat,
    Hello,
    MemberReport,
    Message,
    Notice,
    Parting,
    ProbeReply,
    Refusal,
    RefusalKind,
    Standing,
    Welcome,
)
from discoagent.core.peer import Peer
from tests.core.vocabulary import B, meet

HELLO = Hello(1, "home", "b:1", (1, 1))
WELCOME = Welcome(1, "home", "b:1", (1, 1), (), 1, ())
LATER = ReplicaId("b", 2)


@pytest.fixture
def peer(members: Membership) -> Peer:
    """Return b, whose key is known."""
    known = meet(members, B)
    known.public_key = "first"
    return known


@pytest.fixture
def identities(members: Membership) -> Identities:
    return Identities(members, Greeter(members))


@pytest.mark.parametrize("message", [HELLO, Farewell(Parting.LEAVE), ProbeReply(1, ())])
def test_a_connection_that_the_peer_made(
    identities: Identities, peer: Peer, message: Message
) -> None:
    """Only the first key may use the name, in whatever incarnation."""
    for sender in (B, LATER):
        assert identities.admits(Envelope(message, sender, key="first"))
        assert not identities.admits(Envelope(message, sender, key="second"))
    assert identities.admits(Envelope(message, ReplicaId("c", 1), key="second"))

    peer.public_key = ""
    assert identities.admits(Envelope(message, B, key="second"))


def test_a_connection_to_the_peer(identities: Identities, peer: Peer) -> None:
    """It shows no key, so messages count from the peer's endpoint alone."""
    heartbeat = Heartbeat(peer.node.hash, 1, 5, 1, 0, 0, 0)
    for envelope in (Envelope(ProbeReply(1, ()), B), Envelope(heartbeat, None)):
        assert identities.admits(envelope._replace(via=("x:1", "b:1")))
        assert not identities.admits(envelope._replace(via=("x:1",)))


def test_a_welcome_from_another_address(identities: Identities, peer: Peer) -> None:
    """It changes neither the endpoint nor the incarnation, unless the key confirmed that one."""
    via = ("seed:1",)
    assert identities.admits(Envelope(WELCOME, B, via=via))
    moved = Welcome(1, "home", "x:1", (1, 1), (), 1, ())
    assert not identities.admits(Envelope(moved, B, via=via))
    assert not identities.admits(Envelope(WELCOME, LATER, via=via))

    identities.bind(Envelope(HELLO, LATER, key="first"))
    assert identities.admits(Envelope(WELCOME, LATER, via=via))


def test_messages_about_this_node(identities: Identities, peer: Peer, members: Membership) -> None:
    """They are no claim of their sender, which may answer from any of its addresses."""
    refusal = Refusal(1, RefusalKind.NAME, "home", "taken")
    for message in (refusal, Notice(members_report(peer))):
        assert identities.admits(Envelope(message, B, via=("x:1",)))


def members_report(peer: Peer) -> MemberReport:
    """Return a report on a peer."""
    return MemberReport(peer.replica, peer.endpoint, 1, Standing.DOWN, 0)


@pytest.mark.parametrize(
    ("state", "endpoint", "kind"),
    [
        (NodeState.ALIVE, "x:1", RefusalKind.NAME),  # a namesake, which ends
        (NodeState.ALIVE, "b:1", RefusalKind.NODE_KEY),  # a lost key file; it tries again
        (NodeState.RESTARTING, "x:1", RefusalKind.NODE_KEY),
    ],
)
def test_a_hello_with_another_key(
    members: Membership, peer: Peer, state: NodeState, endpoint: str, kind: RefusalKind
) -> None:
    """It is refused with the solution, and reported. A running node cannot be forgotten."""
    members.set_state(peer, state, "", 11.0)
    identities = Identities(members, Greeter(members))
    hello = Envelope(Hello(1, "home", endpoint, (1, 1)), LATER, key="second")

    answer, note = identities.refuse(hello, 11.0)
    assert isinstance(answer, Answer)
    assert isinstance(answer.message, Refusal)
    assert answer.message.kind is kind
    assert ("discoctl forget b" in answer.message.text) is (kind is RefusalKind.NODE_KEY)
    assert ("set another `node`" in answer.message.text) is (kind is RefusalKind.NAME)
    assert isinstance(note, HelloRefused)
    assert members.counters == {"other-key": 1}


def test_a_node_that_was_installed_again(
    members: Membership, identities: Identities, peer: Peer
) -> None:
    """Its new key is accepted with a Hello, once its former agent is down."""
    members.hide(peer, NodeState.DOWN, members.cause("node-down"), "", 15.0)
    assert not identities.admits(Envelope(Farewell(Parting.LEAVE), B, key="second"))
    hello = Envelope(HELLO, LATER, key="second")
    assert identities.admits(hello)

    members.learn(LATER, "b:1", 0.0, 16.0, direct=True)
    assert identities.bind(hello) == [KeyReplaced("b", "first", "second")]
    assert peer.public_key == "second"
    assert identities.bind(hello) == []


def test_a_node_that_was_installed_again_and_answers_first(
    members: Membership, identities: Identities, peer: Peer
) -> None:
    """An answer shows no key. So the name is free until the new incarnation shows its key."""
    members.hide(peer, NodeState.DOWN, members.cause("node-down"), "", 15.0)
    assert identities.admits(Envelope(WELCOME, LATER, via=("b:1",)))
    members.learn(LATER, "b:1", 0.0, 16.0, direct=True)
    assert peer.state is NodeState.ALIVE

    delta = Envelope(DeltaMessage(()), LATER, key="second")
    assert identities.admits(delta)
    assert identities.bind(delta) == [KeyReplaced("b", "first", "second")]
    assert identities.admits(delta)
    assert not identities.admits(delta._replace(key="third"))
