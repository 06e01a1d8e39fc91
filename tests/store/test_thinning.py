"""Logs whose presence events are dropped before they are stored."""

from contextlib import closing

import pytest
from hypothesis import given
from hypothesis import strategies as st

from discoagent.core.entry import Entry, Kind
from discoagent.store import database
from discoagent.store.rows import Bounds, thinned
from discoagent.store.store import BATCH_BYTES_MAX, ROW_BYTES
from tests.store.stores import PATIENCE, begun
from tests.store.writer import logged

pytestmark = pytest.mark.thorough

META = Entry(Kind.PRESENCE, "room", "1", b"owner", b"body")
NODES = st.sampled_from("abc")
MOVES = st.none() | st.dictionaries(NODES, st.none() | st.tuples(st.just(1), st.integers(0, 9)))
STEPS = st.tuples(st.booleans(), NODES, MOVES, st.integers(0, 2), st.integers(0, 1))


def event(number, *, meta, node="a"):
    it = logged(number)
    return it._replace(event=it.event._replace(node=node, entry=META if meta else it.event.entry))


def thinned_pairwise(events):
    """The specification: an event absorbs a meta's event that directly precedes it."""
    kept = []
    for each in events:
        if kept and kept[-1].of_meta and kept[-1].number + 1 == each.first:
            also = {**kept[-1].moves, **(each.also or {})}
            kept[-1] = each._replace(also=also, skipped=each.number - kept[-1].first)
        else:
            kept.append(each)
    return kept


@given(st.lists(STEPS, max_size=8))
def test_thinned_equals_its_specification(steps):
    events, number = [], 0
    for meta, node, also, skipped, gap in steps:
        number += gap + skipped + 1
        events.append(event(number, meta=meta, node=node)._replace(also=also, skipped=skipped))
    assert thinned(events) == thinned_pairwise(events)


@pytest.mark.parametrize("period", [7, 1_000])
def test_small_thinned_chunks_are_merged_without_loss(tmp_path, monkeypatch, period):
    monkeypatch.setattr(database, "EVENTS_SLACK", 400)
    events = [event(n, meta=n % period > 0, node="abc"[n % 3]) for n in range(1, 3_001)]
    with closing(begun(tmp_path, bounds=Bounds(rows=500))) as store:
        for first in range(0, len(events), 20):
            store.append_events(events[first : first + 10], metas=False)
            store.append_events(events[first + 10 : first + 20], metas=False)
            assert store.flush(PATIENCE)
        stored = store.events_after(1, 0, metas=False)
        (rows,) = store._read(
            lambda db: db._db.execute("SELECT count(*) FROM events").fetchone(), ()
        )
        assert thinned(stored) == thinned(events)
        assert sum(it.of_meta for it in stored) <= rows < 60
        assert store.events_after(1, 0, metas=True) is None


@pytest.mark.quick
@pytest.mark.parametrize("metas", [True, False])
def test_only_stored_events_make_a_batch_urgent(tmp_path, metas):
    events = [event(n + 1, meta=True) for n in range(BATCH_BYTES_MAX // ROW_BYTES)]
    with closing(begun(tmp_path)) as store:
        store.append_events(events, metas=metas)
        assert store.is_urgent == metas
        store.hand_over()
        assert not store.is_urgent
