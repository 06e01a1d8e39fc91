"""The ids that the library chooses for metas."""

import itertools
from uuid import uuid4

import pytest

from discoagent import Disco
from discoagent.client.registration import meta_ids
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough


@pytest.mark.parametrize(
    ("start", "step"), [(17 * 10**17, 0), (17 * 10**17, -(10**9)), (0, 0)], ids=str
)
def test_a_watch_lists_metas_in_their_order_whatever_the_clock_does(
    agent, monkeypatch, start, step
):
    monkeypatch.setattr(meta_ids, "time_ns", itertools.count(start, step).__next__)
    monkeypatch.setattr(meta_ids, "_last_microseconds", meta_ids._EARLIEST_MICROSECONDS)
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        refs = [disco.track("room", "alice").ref for _ in range(12)]

        with disco.watch_presence("room", timeout=DEADLINE) as watch:
            assert [next(watch).meta["ref"] for _ in refs] == refs


@pytest.mark.parametrize("require", [True, False])
def test_a_watch_begins_with_the_metas_in_the_order_of_tracking(agent, connect, require):
    topic = uuid4().hex  # the metas that are not held stay
    keys = [str(number) for number in range(20, 0, -1)]
    with connect(agent.socket, timeout=DEADLINE, require=require) as disco:
        for number, key in enumerate(keys):
            disco.track(topic, key, hold=number % 2 == 0)
        with disco.watch_presence(topic) as watch:
            assert [watch.poll(DEADLINE).key for _ in keys] == keys
