"""The log on disk: its bounds, its checkpoints, and how it is read."""

from pathlib import Path
from zlib import compress, crc32

import pytest

from discoagent.store import database
from discoagent.store.database import DAY_MS, Database
from discoagent.store.rows import (
    EVENTS_LEAST,
    Bounds,
    BrokenStoreError,
    Checkpoint,
    LoggedEvent,
    pack_checkpoint,
    unpack_checkpoint,
)
from discoagent.store.store import Store
from tests.core.vocabulary import entry
from tests.store.stores import PATIENCE, begun
from tests.store.writer import US, logged

SHOWN = [("b", entry("1")), ("c", entry("2", b"v2"))]


def append(store: Store, first: int, last: int, seen_ms: int) -> None:
    """Append events of these numbers, all seen at one moment."""
    events = [logged(number)._replace(seen_ms=seen_ms) for number in range(first, last + 1)]
    for start in range(0, len(events), 1_000):
        store.append_events(events[start : start + 1_000])
        assert store.flush(PATIENCE)


def numbers(store: Store, life: int = 1) -> tuple[int, int]:
    """Return the first and the last number of an incarnation's events."""
    chunks = store.stored_logs()[life].chunks
    return chunks[0].first, chunks[-1].last


def test_events_that_are_too_old_are_dropped(tmp_path: Path) -> None:
    """The last events stay, because tokens may need them."""
    store = begun(tmp_path, bounds=Bounds(rows=1_000_000, days=2))
    append(store, 1, 4_000, DAY_MS)
    append(store, 4_001, 5_000, 3 * DAY_MS)
    assert numbers(store) == (1, 5_000), "too few to let any go"

    append(store, 5_001, EVENTS_LEAST + 2_000, 5 * DAY_MS)

    first, last = numbers(store)
    assert 1 < first <= 2_001
    assert last == EVENTS_LEAST + 2_000
    store.close()


def test_events_are_bounded_by_their_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Large entries that change all the time leave the disk its room."""
    monkeypatch.setattr(database, "EVENT_BYTES", 0.01)
    store = begun(tmp_path, bounds=Bounds(rows=20_000))
    append(store, 1, EVENTS_LEAST + 4_000, 7)

    first, last = numbers(store)
    assert 2_000 <= first <= 4_001
    assert last == EVENTS_LEAST + 4_000
    store.close()


def test_a_checkpoint_is_read_back_and_goes_with_its_events(tmp_path: Path) -> None:
    store = begun(tmp_path, bounds=Bounds(rows=EVENTS_LEAST))
    for number in (10, 5_000, 12_000):
        append(store, 1 if number == 10 else numbers(store)[1] + 1, number, 7)
        store.keep_checkpoint(Checkpoint(number, 7, pack_checkpoint(SHOWN)))
        assert store.flush(PATIENCE)
    append(store, 12_001, 14_000, 7)

    assert store.stored_logs()[1].checkpoints == [5_000, 12_000]
    packed = store.checkpoint(1, 12_000)
    assert packed is not None
    assert list(unpack_checkpoint(packed)) == SHOWN
    assert store.checkpoint(1, 10) is None
    store.close()


def test_checkpoints_are_bounded_by_their_bytes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The latest one stays, however large."""
    monkeypatch.setattr(database, "CHECKPOINT_BYTES_KEPT", 250)
    store = begun(tmp_path)
    for number in (1, 2, 3):
        store.keep_checkpoint(Checkpoint(number, 7, bytes(100)))
        assert store.flush(PATIENCE)
    assert store.stored_logs()[1].checkpoints == [2, 3]

    store.keep_checkpoint(Checkpoint(4, 7, bytes(1_000)))
    assert store.flush(PATIENCE)

    assert store.stored_logs()[1].checkpoints == [4]
    store.close()


def test_only_chunks_with_the_name_are_read(tmp_path: Path) -> None:
    """Chunks are looked into only where a name is."""
    store = begun(tmp_path)
    append(store, 1, 1_000, 7)
    of = logged(1_001).event._replace(node="far-away")
    store.append_events([LoggedEvent(1_001, 7, of, None, None, 8)])
    assert store.flush(PATIENCE)

    assert [it.number for it in store.logged(1, 0, needle=b"far-away")] == [1_001]
    assert [it.number for it in store.logged(1, 998, upto=999)] == [999]
    assert list(store.logged(1, 0, needle=b"nowhere")) == []
    assert store.stored_logs()[1].chunks[-1] == (1_001, 1_001, 8, 8)
    store.close()


def test_a_checkpoint_that_is_not_whole(tmp_path: Path) -> None:
    """The reader gets an error that it handles."""
    store = begun(tmp_path)
    store.close()
    db = Database(tmp_path / "agent.db")
    packed = compress(b"\x93\x01\x02\x03")
    db._db.execute("INSERT INTO checkpoints VALUES (1, 1, 7, ?, ?)", (crc32(packed) + 1, packed))
    with pytest.raises(BrokenStoreError):
        db.log.checkpoint(1, 1)
    db.close()
    with pytest.raises(BrokenStoreError):
        list(unpack_checkpoint(packed))
    with pytest.raises(BrokenStoreError):
        list(unpack_checkpoint(b"nonsense"))


def test_without_a_file_there_is_nothing() -> None:
    store = Store(None, US, wall_ms=lambda: 0)

    assert store.stored_logs() == {}
    assert list(store.logged(1, 0)) == []
    assert store.checkpoint(1, 1) is None
    store.close()


def test_a_query_that_outlasts_the_store_does_not_blame_the_disk(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Its thread goes on when the agent stops."""
    store = begun(tmp_path)
    append(store, 1, 10, 7)
    store.close()

    assert list(store.logged(1, 0)) == []
    assert caplog.text == ""


def test_a_listing_follows_appended_and_replaced_events(tmp_path: Path) -> None:
    store = begun(tmp_path)
    for number in range(1, 251):
        append(store, number, number, number)
        assert numbers(store) == (1, number)
    assert [it.first for it in store.stored_logs()[1].chunks] == [1, 101, 201]

    append(store, 5, 5, 9_000)

    assert store.stored_logs()[1].chunks[0].latest == 9_000
    store.close()
