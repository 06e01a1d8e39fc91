"""An agent that is behind judges its peers by a slower clock, and keeps its heartbeats on time."""

import pytest

from discoagent.core.effects import Broadcast, NodeState
from discoagent.core.local_health import DELAYS_KEPT, OVERLOAD_ENDS, SLOWDOWN_MAX, LocalHealth
from discoagent.core.messages import Envelope, Probe
from discoagent.core.timing import TICK
from tests.core.vocabulary import B


def seconds_until_down(replica, began, *, gap=TICK, lag=0.0):
    """Tick while b is silent; return the real time until its verdict."""
    now = began
    while replica._members.peers["b"].state is not NodeState.DOWN:
        now += gap
        replica.tick(now, lag)
        assert now - began < 100
    return now - began


def test_a_single_delay_is_a_pause():
    health = LocalHealth()

    assert [health.on_tick(delay, 1.0) for delay in (0.0, 5.0, 0.0)] == [1, 1, 1]
    assert health.overload(1.0) is None


def test_lasting_delays_slow_the_clock_for_some_ticks():
    health = LocalHealth()
    health.on_tick(3 * TICK, 1.0)

    assert health.on_tick(60.0, 2.0) == 4
    assert health.on_tick(60.0, 3.0) == SLOWDOWN_MAX
    after = [health.on_tick(0.0, 4.0) for _ in range(DELAYS_KEPT)]
    assert (after[0], after[-1]) == (SLOWDOWN_MAX, 1)


def test_an_overload_lasts_a_while_longer_than_its_delays():
    health = LocalHealth()
    for now, delay in ((1.0, 0.6), (2.0, 0.6), (3.0, 0.9), (4.0, 0.9), (5.0, 0.0)):
        health.on_tick(delay, now)

    assert health.overload(4.0 + OVERLOAD_ENDS) == (2.0 + OVERLOAD_ENDS, 0.9)
    assert health.overload(4.1 + OVERLOAD_ENDS) is None


@pytest.mark.parametrize(
    ("delay", "least", "most"),
    [({}, 3, 4.5), ({"lag": 3 * TICK}, 10, 17), ({"gap": 4 * TICK}, 8, 17), ({"lag": 60}, 20, 33)],
)
def test_the_verdict_is_later_by_the_delay_but_it_comes(cluster, a, delay, least, most):
    assert least < seconds_until_down(a, cluster.now, **delay) < most


def test_messages_between_two_ticks_add_no_silence(cluster, a):
    """Heartbeats are read at a tick, and a busy loop may process messages for long before it."""
    now = cluster.now
    for number in range(100):
        now += 0.1
        a.receive(Envelope(Probe(number, ()), B), now)
    a.tick(now)

    assert a._members.peers["b"].state is NodeState.ALIVE


def test_heartbeats_go_by_real_time(cluster, a):
    ticks = [a.tick(cluster.now + number, 2.0) for number in range(1, 11)]

    assert all(any(isinstance(it, Broadcast) for it in effects) for effects in ticks)
    assert a.overload(cluster.now + 10).delay == 2.0
