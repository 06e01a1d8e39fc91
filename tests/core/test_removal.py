"""Forget requests of operators: replicated, applied, dropped."""

import pytest

from discoagent.core import removal as forgetting_module
from discoagent.core.effects import Disconnect, NodeState, StateChanged
from discoagent.core.entry import Cause, Kind, ReplicaId
from discoagent.core.membership import Membership
from discoagent.core.peer import Peer
from discoagent.core.removal import MemberRemoval, forget_request
from tests.core.vocabulary import A, B, C, D, chain_of, entry, join, meet, member, removed, snapshot

FORGOTTEN = Cause("node-forgotten", b"who", 7)
HIDDEN = FORGOTTEN._replace(at=0)  # each agent dates it for itself
E1 = entry("1")


@pytest.fixture
def forgetting(members: Membership) -> MemberRemoval:
    """Return what forgets at a."""
    return MemberRemoval(members)


def restarting(members: Membership, replica: ReplicaId = B) -> Peer:
    """Return a peer with a sign at 10 s and one entry, which restarts."""
    peer = meet(members, replica)
    join(members, peer, snapshot(replica, E1))
    members.set_state(peer, NodeState.RESTARTING, "", 12.0)
    return peer


def say(members: Membership, by: ReplicaId, *lives: ReplicaId) -> Peer:
    """Let another hold verdicts."""
    reported_by = members.peers.get(by.node) or meet(members, by)
    steps = [(member(), FORGOTTEN), *((forget_request(life), FORGOTTEN) for life in lives)]
    delta = chain_of(*steps, replica=by).delta_since(reported_by.node.chain.clock)
    assert delta is not None
    join(members, reported_by, delta)
    return reported_by


def test_ours_is_a_step_of_our_chain(members: Membership, forgetting: MemberRemoval) -> None:
    """The node's entries are removed at once, with the operator as actor and the cause."""
    restarting(members)

    assert forgetting.forget("b", FORGOTTEN, 13.0) == [
        removed("b", E1, HIDDEN),
        StateChanged(
            B,
            NodeState.RESTARTING,
            NodeState.FORGOTTEN,
            "forgotten by an operator on this node",
            True,
        ),
        Disconnect("b:1"),
    ]
    assert members.own.get((Kind.FORGOTTEN, "", "b")) == forget_request(B)
    assert members.forgotten["b"].closed is False


def test_ours_is_held_for_forget_after(members: Membership, forgetting: MemberRemoval) -> None:
    """Until all peers have forgotten the node by themselves, or the node is back."""
    for peer in (restarting(members), restarting(members, C)):
        forgetting.forget(peer.replica.node, FORGOTTEN, 13.0)
    meet(members, C).liveness.direct_at = 20.0

    forgetting.tick(20.0)
    assert [it.body for it in members.own] == [B]
    forgetting.tick(13.0 + members.timing.forget_after)
    assert len(members.own) == 1
    forgetting.tick(14.0 + members.timing.forget_after)
    assert len(members.own) == 0


def test_that_of_another_is_honoured(members: Membership, forgetting: MemberRemoval) -> None:
    """With its cause, once the node was silent for `down_after`: restarts take less."""
    restarting(members)
    say(members, C, B)

    assert forgetting.apply_requests(13.9) == []
    assert forgetting.tick(14.0) == [
        removed("b", E1, HIDDEN),
        StateChanged(
            B, NodeState.RESTARTING, NodeState.FORGOTTEN, "forgotten by an operator on c", True
        ),
        Disconnect("b:1"),
    ]
    assert forgetting.tick(15.0) == []


def test_a_request_from_a_scan(members: Membership, forgetting: MemberRemoval) -> None:
    """A scan has no actor, but the request itself."""
    restarting(members)
    reported_by = meet(members, C)
    members.joined(reported_by, reported_by.node.chain.install(1, {1: forget_request(B)}), 12.5)

    assert forgetting.apply_requests(14.0)[0] == removed("b", E1, HIDDEN._replace(actor=b""))


def test_not_where_it_is_alive(members: Membership, forgetting: MemberRemoval) -> None:
    """It waits for the end of what is alive now, but for no later silence."""
    peer = meet(members, B)
    say(members, C, B)
    assert forgetting.apply_requests(13.0) == []
    members.set_state(peer, NodeState.SUSPECT, "", 13.5)
    assert forgetting.tick(14.0) != []

    peer = meet(members, B)
    say(members, D, B)
    assert forgetting.apply_requests(15.0) == []
    peer.liveness.direct_at = 16.0
    members.set_state(peer, NodeState.SUSPECT, "", 18.5)
    assert forgetting.tick(19.0) == []
    assert members.peers["b"] is peer


def test_not_another_incarnation(members: Membership, forgetting: MemberRemoval) -> None:
    """A later incarnation is not meant; an earlier one is over as well."""
    restarting(members, ReplicaId("b", 2))
    say(members, C, B)
    assert forgetting.apply_requests(13.0) == []

    restarting(members, D)
    say(members, C, B, ReplicaId("d", 9))
    assert [it for it in forgetting.apply_requests(14.0) if isinstance(it, Disconnect)] == [
        Disconnect("d:1")
    ]


def test_the_later_of_two(members: Membership, forgetting: MemberRemoval) -> None:
    """The later request counts, in whatever order they arrive."""
    restarting(members, ReplicaId("b", 2))
    meet(members, C)
    say(members, C, ReplicaId("b", 2))
    say(members, D, B)

    assert forgetting.apply_requests(14.0) != []


def test_a_withdrawn_request(members: Membership, forgetting: MemberRemoval) -> None:
    """The node was back there and is silent again, so the request left the chain."""
    peer = meet(members, B)
    reported_by = say(members, C, B)
    assert forgetting.apply_requests(13.0) == []
    steps = ((member(), FORGOTTEN), (forget_request(B), FORGOTTEN))
    chain = chain_of(*steps, replica=C)
    chain.withdraw(forget_request(B).key, FORGOTTEN)
    delta = chain.delta_since(2)
    assert delta is not None
    join(members, reported_by, delta)
    members.set_state(peer, NodeState.SUSPECT, "", 13.5)

    assert forgetting.tick(14.0) == []


def test_a_request_whose_sender_is_down(members: Membership, forgetting: MemberRemoval) -> None:
    """It remains valid."""
    peer = meet(members, B)
    reported_by = say(members, C, B)
    assert forgetting.apply_requests(13.0) == []
    members.hide(reported_by, NodeState.DOWN, members.cause("node-down"), "", 13.2)
    members.set_state(peer, NodeState.SUSPECT, "", 13.5)

    assert forgetting.tick(14.0) != []


def test_a_request_expires(members: Membership, forgetting: MemberRemoval) -> None:
    """Also one for an unknown node."""
    say(members, C, B)
    forgetting.apply_requests(13.0)
    forgetting.tick(14.0 + members.timing.forget_after)
    restarting(members)

    assert forgetting.apply_requests(9_000.0) == []


def test_one_on_ourselves(members: Membership, forgetting: MemberRemoval) -> None:
    """We live."""
    say(members, C, A)

    assert forgetting.apply_requests(13.0) == []
    assert forgetting.apply_requests(14.0) == []


def test_the_number_of_requests_is_limited(
    members: Membership, forgetting: MemberRemoval, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Our own oldest one is dropped; of a peer's requests, those above the limit are ignored."""
    monkeypatch.setattr(forgetting_module, "FORGOTTEN_MAX", 1)
    for peer in (restarting(members), restarting(members, C)):
        forgetting.forget(peer.replica.node, FORGOTTEN, 13.0)
    assert [it.body for it in members.own] == [C]

    restarting(members)
    say(members, D, ReplicaId("x", 1), B)
    assert forgetting.apply_requests(13.0) == []
    assert members.counters["too-many-verdicts"] == 1
