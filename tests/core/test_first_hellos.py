"""A start among many former peers reads few lists of all members, and dead peers delay nothing."""

import pytest

from discoagent.core.effects import Connect, Send
from discoagent.core.entry import ReplicaId
from discoagent.core.handshake import Handshake
from discoagent.core.messages import NO_MEMBERS, WIRE, Hello, MemberReport, Standing, Welcome
from discoagent.core.timing import TICK
from tests.core.vocabulary import greeted_at

FORMER = [f"n{number}:1" for number in range(300)]
LIST = tuple(MemberReport(ReplicaId(it[:-2], 1), it, 1, Standing.ALIVE, 100, 1) for it in FORMER)


@pytest.fixture
def handshake(members):
    return Handshake(members)


def test_it_connects_to_many_and_asks_few(handshake):
    effects = handshake.greeter.greet(FORMER, 0.0)

    assert greeted_at(effects) == FORMER[:3]
    assert [it.endpoint for it in effects if isinstance(it, Connect)] == FORMER[:50]


def test_a_small_cluster_is_asked_at_once(handshake):
    assert greeted_at(handshake.greeter.greet(FORMER[:8], 0.0)) == FORMER[:8]


def test_those_that_accept_a_connection_are_asked_at_once_but_only_three(handshake):
    handshake.greeter.greet(FORMER, 0.0)
    effects = [
        it for endpoint in FORMER[40:50] for it in handshake.greeter.on_link_up(endpoint, 0.01)
    ]
    assert greeted_at(effects) == FORMER[40:43]

    handshake.greeter.on_link_down(FORMER[40])
    assert greeted_at(handshake.greeter.tick(0.25)) == [FORMER[43]]


@pytest.mark.parametrize(("connected", "asked"), [(0, 24), (3, 3)])
def test_more_are_asked_unless_an_answer_is_near(handshake, connected, asked):
    effects = handshake.greeter.greet(FORMER, 0.0)
    for endpoint in FORMER[:connected]:
        effects += handshake.greeter.on_link_up(endpoint, 0.01)
    for tick in range(1, 8):
        effects += handshake.greeter.tick(tick * TICK)

    assert greeted_at(effects) == FORMER[:asked]


def test_peers_that_accept_and_never_answer_do_not_hold_up_the_rest(handshake):
    effects = handshake.greeter.greet(FORMER, 0.0)
    for endpoint in FORMER[:3]:
        handshake.greeter.on_link_up(endpoint, 0.01)
    for tick in range(1, 100):
        effects += handshake.greeter.tick(tick * TICK)

    assert greeted_at(effects) == FORMER


def greeted_by(handshake, endpoints):
    """Return whom a node without a Welcome greets in return for a Hello from each of these."""
    effects = []
    for endpoint in endpoints:
        hello = Hello(1, "home", endpoint, WIRE, (), 0, 1)
        peer, _ = handshake.on_hello(hello, ReplicaId(endpoint[:-2], 1), 0.01)
        effects += handshake.greeter.ask_for_members(peer.endpoint, 0.01)
    return greeted_at(effects)


def test_only_three_of_the_peers_that_greet_it_are_asked_and_the_rest_are_next(handshake):
    """After a reboot, all peers dial the host, and many arrive before the first Welcome."""
    handshake.greeter.greet(FORMER, 0.0)
    assert greeted_by(handshake, FORMER[100:140]) == FORMER[100:103]

    later = greeted_at(
        handshake.greeter.tick(0.25) + handshake.greeter.tick(0.75) + handshake.greeter.tick(1.25)
    )
    assert later
    assert set(later) <= set(FORMER[103:140])


def test_in_a_small_cluster_each_peer_that_greets_it_is_asked(handshake):
    assert greeted_by(handshake, FORMER[:8]) == FORMER[:8]


def test_only_hellos_that_have_reached_a_peer_are_repeated_early(handshake):
    handshake.greeter.greet(FORMER[:2], 0.0)
    handshake.greeter.greet_for_operator(FORMER[2], 0.0)
    for endpoint in FORMER[1:3]:
        handshake.greeter.on_link_up(endpoint, 0.01)
    assert greeted_at(handshake.greeter.repeat_first_hellos(1.0)) == [FORMER[1]]

    handshake.greeter.has_joined = True
    assert handshake.greeter.repeat_first_hellos(2.0) == []


def test_deferred_hellos_wait_but_the_first_ones_do_not(handshake):
    handshake.greeter.is_deferred = True
    assert greeted_at(handshake.greeter.greet(FORMER, 0.0)) == FORMER[:3]
    welcome = Welcome(1, "home", FORMER[0], WIRE, (), 0)
    effects = handshake.on_welcome(
        welcome, ReplicaId("n0", 1), handshake.greeter.take_unanswered(1), 0.1
    )[1]
    assert greeted_at(effects + handshake.greeter.tick(0.25)) == []

    handshake.greeter.is_deferred = False
    assert greeted_at(handshake.greeter.tick(0.5)) == FORMER[3:51]


def test_a_restart_reads_few_lists(handshake):
    """Each Hello is answered 10 ms after the one before."""
    pending, lists, now = handshake.greeter.greet(FORMER, 0.0), 0, 0.0
    while pending:
        if isinstance(effect := pending.pop(0), Send):
            (endpoint,), hello, now = effect.endpoints, effect.message, now + 0.01
            members = () if NO_MEMBERS in hello.features else LIST
            lists += bool(members)
            welcome = Welcome(hello.number, "home", endpoint, WIRE, (), 0, members)
            asked = handshake.greeter.take_unanswered(hello.number)
            pending += handshake.on_welcome(welcome, ReplicaId(endpoint[:-2], 1), asked, now)[1]

    assert now == pytest.approx(3.0)
    assert 3 < lists <= 3 + 3  # the first Hellos, and one in each heartbeat interval
