"""Restoring entries in one call has the result of adding them one by one."""

import pytest

from discoagent.core import ring
from discoagent.core.entry import Cause, Kind
from discoagent.core.replica import Replica
from discoagent.core.timing import Timing
from tests.core.vocabulary import entry, record, state


@pytest.mark.parametrize("count", [0, 1, 6, 7, 20, 100])
@pytest.mark.parametrize("size", [1, 900, 5_000], ids=["by steps", "by bytes", "ring by bytes"])
def test_chain_ring_and_index_are_those_of_single_steps(monkeypatch, count, size) -> None:
    """`size` decides which limit ends a segment, or the ring."""
    monkeypatch.setattr(ring, "RING_STEPS_MIN", 20)
    monkeypatch.setattr(ring, "RING_BYTES_MAX", 50_000)
    monkeypatch.setattr(ring, "CHUNK_ENTRIES_MAX", 7)
    monkeypatch.setattr(ring, "CHUNK_BYTES_MAX", 4_000)
    steps = [
        (entry(str(it), bytes(size), name=f"s{it % 3}"), Cause("node-returned", bytes(it), it))
        for it in range(count)
    ]
    bulk, single = (
        Replica(node="a", incarnation=1, cluster="c", record=record(), timing=Timing(), now=0.0)
        for _ in range(2)
    )

    bulk.restore(steps, 1.0)
    for step in steps:
        single.put(*step, 1.0)

    assert state(bulk.own) == state(single.own)
    assert bulk.places(Kind.SERVICE) == single.places(Kind.SERVICE)
    for clock in range(bulk.own.clock):
        assert bulk.own.segments_after(clock) == single.own.segments_after(clock)
