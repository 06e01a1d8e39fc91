"""The ids that the library chooses for metas."""

import itertools

import pytest

from discoagent import Disco
from discoagent.client import meta_ids
from tests.waiting import DEADLINE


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
