"""A peer whose host answers gets time, keeps its connections, and is given little to do."""

from collections import Counter

import pytest

from discoagent.core.anti_entropy import ASKERS_AT_ONCE, AntiEntropy
from discoagent.core.effects import (
    Answer,
    Dial,
    DialOutcome,
    Disconnect,
    NodeState,
    Redial,
    Rest,
    Send,
)
from discoagent.core.entry import ReplicaId
from discoagent.core.handshake import Handshake
from discoagent.core.member_reports import REPORTS_PER_SECOND
from discoagent.core.membership import Membership
from discoagent.core.messages import NO_MEMBERS, WIRE, Heartbeat, Hello
from discoagent.core.sync import Sync
from discoagent.core.timing import LONG_CONNECT_TIMEOUT, TICK, Timing
from tests.core.vocabulary import B, meet

pytestmark = pytest.mark.thorough

OPEN, REFUSED, MUTE, SILENT = DialOutcome


def run(detector, outcome, since, until, heard=()):
    """Tick, give each dial its outcome, and hear some peers; return all effects."""
    effects = []
    for turn in range(1, round((until - since) / TICK) + 1):
        now = since + turn * TICK
        for peer in heard:
            peer.liveness.direct_at = now
        ticked = detector.tick(now)
        effects += ticked
        for dial in (it for it in ticked if isinstance(it, Dial)):
            effects += detector.on_dial_outcome(dial.endpoint, outcome, now + (outcome is SILENT))[
                1
            ]
    return effects


def crowd(members, count, prefix="n"):
    return [meet(members, ReplicaId(f"{prefix}{number}", 1)) for number in range(count)]


@pytest.mark.parametrize("met", [True, False])
def test_a_port_that_answers_gives_the_grace_and_keeps_the_connections(members, detector, met):
    b = meet(members, B, heard=met)

    run(detector, OPEN, 10, 26)
    assert b.state is NodeState.SUSPECT
    assert "may be overloaded" in b.state_reason

    assert Disconnect("b:1") not in run(detector, OPEN, 26, 60)
    assert b.state is NodeState.DOWN
    assert run(detector, SILENT, 60, 65).count(Disconnect("b:1")) == 1


def test_each_peer_with_an_open_port_is_asked_soon(members, detector):
    """Perhaps only their heartbeats are blocked."""
    peers = crowd(members, 14)
    run(detector, OPEN, 10, 12.5, crowd(members, 16, "other"))

    assert all(peer.probed_at > 10 for peer in peers)


def test_a_port_that_answers_again_gives_the_grace(detector, b):
    """A far peer's agent may be back before the dial arrives."""
    detector.dialler.on_link_down("b:1", 10.5)
    detector.on_dial_outcome("b:1", OPEN, 10.5)
    run(detector, OPEN, 10.5, 26)
    assert b.state is NodeState.SUSPECT

    run(detector, OPEN, 26, 26.25)
    assert b.state is NodeState.DOWN


def test_a_long_dial_does_not_delay_the_verdict_on_a_peer_that_was_slow(detector, b):
    b.port.accepted_at = 9.0
    assert detector.dialler.on_link_down("b:1", 10.5) == [Dial("b:1", LONG_CONNECT_TIMEOUT)]
    detector.on_dial_outcome("b:1", SILENT, 10.5 + LONG_CONNECT_TIMEOUT)
    run(detector, SILENT, 13, 14.25)

    assert b.state is NodeState.DOWN


def test_a_slow_peer_whose_host_fails_is_down_before_its_grace_ends(detector, b):
    run(detector, OPEN, 10, 15)
    run(detector, SILENT, 15, 18)
    assert b.state is NodeState.SUSPECT

    assert Disconnect("b:1") in run(detector, SILENT, 18, 20.5)
    assert b.state is NodeState.DOWN


def test_the_new_connection_of_a_peer_that_returns_is_not_replaced(members, detector, b):
    b.liveness.redial_exponent = 0
    members.hide(b, NodeState.DOWN, members.cause("node-down"), "", 14.0)
    b.liveness.indirect_at = 30.0
    members.show(b, "", 30.0)

    assert Redial("b:1") not in detector.tick(30.25)


def test_the_grace_of_a_refusing_port_counts_from_no_earlier_than_the_last_sign(detector, b):
    """A late report dates a sign between the first refusal and the latest one."""
    run(detector, REFUSED, 10, 24)
    b.liveness.indirect_at = 22.0
    run(detector, REFUSED, 24, 37)
    assert b.state is NodeState.RESTARTING
    assert detector.explain("b", 36.0).due == 1.0

    run(detector, REFUSED, 37, 37.25)
    assert b.state is NodeState.DOWN


def test_a_link_rests_when_it_ends_after_a_farewell(detector, b):
    """Not at the farewell itself: answers may still wait in the socket."""
    assert Rest("b:1") not in detector.dialler.on_link_down("b:1", 10.0) + detector.on_farewell(
        b, 10.0
    )
    assert detector.dialler.on_link_down("b:1", 13.0) == [
        Rest("b:1"),
        Dial("b:1", LONG_CONNECT_TIMEOUT),
    ]


def test_a_port_that_opens_during_a_restart_is_no_failed_host(detector, b):
    detector.on_farewell(b, 10.0)
    run(detector, REFUSED, 10, 12)
    run(detector, OPEN, 12, 24)

    assert b.state is NodeState.RESTARTING


@pytest.mark.parametrize("outcome", [OPEN, MUTE])
def test_a_slow_peer_gets_at_most_as_much_again_as_its_heartbeats(detector, b, outcome):
    effects = run(detector, outcome, 10, 24)

    assert 0 < sum(isinstance(it, Dial | Send) for it in effects) <= 14 + 1


@pytest.mark.parametrize("outcome", [OPEN, MUTE, REFUSED])
@pytest.mark.parametrize("absent", [3, 12, 40])
def test_the_work_does_not_grow_with_the_absent_peers(members, detector, outcome, absent):
    crowd(members, absent)
    others = crowd(members, 48, "other")
    run(detector, outcome, 10, 12.5, others)

    kinds = Counter(type(it) for it in run(detector, outcome, 12.5, 24.5, others))

    assert kinds[Dial] <= 12
    assert 0 < kinds[Send] <= 2 * 12


def test_a_slow_server_is_asked_less_and_less_often(members, b):
    sync, asked = Sync(members), []
    for turn in range(120):
        now = 10 + turn * TICK
        sync.note_missing(b, 9, "b", now)  # as each of its heartbeats does
        asked += [now for _ in sync.tick(now)]

    assert [at - 10 for at in asked[:5]] == [0, 2.5, 6, 11.5, 17]


def lists_in(handshake, hello, senders, now):
    """Return how many of the Welcomes for these peers list the members."""
    answers = (handshake.on_hello(hello(it), it.replica, now)[1][-1] for it in senders)
    return sum(isinstance(it, Answer) and bool(it.message.members) for it in answers)


def test_lists_of_all_members_are_paced_except_for_newcomers(members):
    peers = crowd(members, REPORTS_PER_SECOND // 2)
    handshake = Handshake(members)

    def hello(digest, features=()):
        return lambda peer: Hello(1, "home", peer.endpoint, WIRE, features, 0, digest)

    assert lists_in(handshake, hello(7, (NO_MEMBERS,)), peers[:20], 10.0) == 0
    assert lists_in(handshake, hello(7), peers[:20], 10.0) == 3
    assert lists_in(handshake, hello(7), peers[:20], 11.0) == 2
    assert lists_in(handshake, hello(0), peers[:20], 11.0) == 20


def lists_asked(handshake, peers, now):
    """Return how many of the Hellos to these peers ask for the members."""
    hellos = [handshake.greeter.greet_now(it.endpoint, now)[-1].message for it in peers]
    return sum(NO_MEMBERS not in it.features for it in hellos)


@pytest.mark.parametrize(("size", "lists"), [(8, [8, 8, 8]), (20, [1, 0, 1])])
def test_only_a_small_cluster_asks_for_several_lists_in_a_heartbeat(members, size, lists):
    peers, handshake = crowd(members, size), Handshake(members)
    handshake.greeter.has_joined = True

    assert [lists_asked(handshake, peers, at) for at in (10.0, 10.9, 11.0)] == lists


def test_nodes_that_are_down_are_asked_for_lists_within_the_budget(members):
    peers, handshake = crowd(members, REPORTS_PER_SECOND // 10), Handshake(members)
    handshake.greeter.has_joined = True
    for peer in peers:
        members.hide(peer, NodeState.DOWN, members.cause("node-down"), "", 10.0)

    assert lists_asked(handshake, peers, 10.0) == pytest.approx(10, abs=1)


def test_the_majority_does_not_ask_one_node_all_at_once():
    size, askers = 160, Counter()
    for number in range(size):
        members = Membership(ReplicaId(f"a{number}", 1), "home", "a:1", Timing())
        others, b = crowd(members, size), meet(members, B)
        for other in others:
            other.digests.their_digests = members.digests.set, members.digests.vector
        anti_entropy = AntiEntropy(members)
        beats = (Heartbeat(0, 1, beat, 0, 7, 7, 0) for beat in range(1, 40))
        askers[
            next(it.beat for it in beats if anti_entropy.on_heartbeat(b, it, 10.0 + it.beat))
        ] += 1

    assert max(askers.values()) <= 2 * ASKERS_AT_ONCE
