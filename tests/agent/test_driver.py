"""The driver: how often it pushes, and how it paces a large removal."""

import asyncio

import pytest

from discoagent.agent.driver import PUSH_BURST, PUSH_PAUSE_MAX, PUSH_SHARE, Clock, Driver, PushPace
from discoagent.core.entry import Entry, Kind
from discoagent.core.index import REMOVAL_SLICE
from discoagent.core.limits import DEFAULT_BUDGETS
from discoagent.core.messages import Envelope, Parting
from tests.core.cluster import Cluster
from tests.core.vocabulary import LEFT, OWNER


def test_single_pushes_do_not_wait() -> None:
    """A push after a quiet second is free, even if it is expensive; so is a burst of cheap ones."""
    pace = PushPace(share=0.25, burst=0.02)
    for second in range(100):
        assert pace.next <= second
        pace.took(0.02, second)
    for _ in range(10):
        assert pace.next <= 100
        pace.took(0.002, 100)


@pytest.mark.parametrize("cost", [0.0001, 0.001, 0.1])
def test_pushes_take_a_share_of_the_time(cost: float) -> None:
    """While changes never pause, pushes take a quarter of the time, whatever each of them costs."""
    pace = PushPace(share=0.25, burst=0.02)
    now = spent = 0.0
    while now < 10:
        now = max(now, pace.next) + cost
        spent += cost
        pace.took(cost, now)
    assert spent / now == pytest.approx(0.25, abs=0.02)


def test_changes_in_bulk_are_pushed_in_bulk() -> None:
    """However cheap a push of many changes was here, the next one waits; but not for long."""
    pace = PushPace(share=0.25, burst=0.02)
    pace.took(0.0, 1.0, changes=100_000)
    assert pace.next == 1.0 + PUSH_PAUSE_MAX
    pace.took(0.0, 2.0, changes=1)
    assert pace.next == 2.0


def test_a_fast_host_stays_within_the_rate_of_its_peers() -> None:
    """They would drop its pushes as those of a hostile node."""
    pace = PushPace(PUSH_SHARE, PUSH_BURST)
    for _ in range(DEFAULT_BUDGETS.node_messages):
        pace.took(0.000_001, pace.next)
    assert pace.next > 1.0


async def test_each_turn_removes_one_slice_without_waiting_for_a_tick() -> None:
    cluster = Cluster()
    a, b = cluster.start("a"), cluster.start("b", "a")
    ids = map(str, range(3 * REMOVAL_SLICE))
    cluster.put("b", *(Entry(Kind.PRESENCE, "lobby", it, OWNER, b"v1") for it in ids))
    driver, events = Driver(a, Clock()), []
    driver.publish_to(events.extend)
    driver.start(object())  # a peer's changes need no persistence

    farewell = b.depart(Parting.LEAVE, LEFT, cluster.now)[-1].message
    driver.receive(Envelope(farewell, b.id))

    for turn in range(4):
        assert len(events) == turn * REMOVAL_SLICE
        await asyncio.sleep(0)
