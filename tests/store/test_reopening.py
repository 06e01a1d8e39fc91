"""The store after a fault: what reopening its file must keep, and what ends no writer."""

import shutil
import sqlite3
from contextlib import closing

import pytest

from discoagent.store import store as module
from discoagent.store.database import Database
from discoagent.store.files import Files
from discoagent.store.rows import StoredIncarnation
from tests.store.stores import after_a_kill, begun, events, opened, retry, row
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

FULL = sqlite3.OperationalError("database or disk is full")
FULL.sqlite_errorcode = sqlite3.SQLITE_FULL


@pytest.fixture(autouse=True)
def no_timed_retry(monkeypatch):
    monkeypatch.setattr(module, "RETRY_SECONDS", 2 * DEADLINE)


def failing(patch, owner, method, error):
    def fail(*_):
        raise error

    patch.setattr(owner, method, fail)


def change(store, name):
    store.keep({row(name).key: row(name)}, 2)
    return store.write_ahead()


def fail_one_write(store, error=FULL):
    with pytest.MonkeyPatch.context() as patch:
        failing(patch, Database, "write", error)
        change(store, "failed")
        assert store.flush(DEADLINE)
    assert store.away


def test_reopening_keeps_the_row_of_the_incarnation(tmp_path):
    """The rewrite may not fit, if only a little space was freed."""
    with closing(begun(tmp_path, row("a"))) as store:
        store.append_events(events(1, 2, 3))
        store.note(baseline=b"baseline", vector=b"vector")
        assert store.flush(DEADLINE)
        fail_one_write(store)
        retry(store)

        (life,) = after_a_kill(tmp_path).incarnations

    assert (life.number, life.baseline, life.vector) == (3, b"baseline", b"vector")


def test_a_disk_that_returns_before_the_first_incarnation_keeps_the_history(tmp_path):
    with closing(begun(tmp_path, row("a"))) as store:
        store.append_events(events(1, 2, 3))
    with pytest.MonkeyPatch.context() as patch:
        failing(patch, Files, "open", FULL)
        store = opened(tmp_path)

    with closing(store):
        retry(store)
        assert not store.away
        store.begin(StoredIncarnation(2, 0), store.recalled.entries, DEADLINE)

        assert [it.incarnation for it in after_a_kill(tmp_path).incarnations] == [1, 2]
        assert store.events_after(1, 0) == events(1, 2, 3)


@pytest.mark.parametrize(
    ("error", "trouble", "tracebacks"),
    [(MemoryError(), "MemoryError", 0), (KeyError("a bug"), "'a bug'", 1)],
)
def test_any_exception_is_a_failed_write(tmp_path, caplog, error, trouble, tracebacks):
    with closing(begun(tmp_path, row("a"))) as store:
        fail_one_write(store, error)
        with pytest.MonkeyPatch.context() as patch:
            failing(patch, Files, "open", error)
            retry(store)
            retry(store)
        assert store.error == trouble

        retry(store)
        assert store.error is None
        store.replace_entries([row("a"), row("b")])

    assert after_a_kill(tmp_path).entries == [row("a"), row("b")]
    assert sum(bool(it.exc_info) for it in caplog.records) == tracebacks


def test_a_state_is_unreadable_until_an_incarnation_has_taken_it(tmp_path):
    """Otherwise the agent would deny an instance that its next incarnation restores."""
    state, away = tmp_path / "state", tmp_path / "away"
    begun(state, row("a")).close()
    (state / "agent.db").rename(away)
    (state / "agent.db").mkdir()
    with closing(begun(state)) as store:
        (state / "agent.db").rmdir()
        shutil.move(away, state / "agent.db")
        retry(store)

        assert store.recall.found.entries == [row("a")]
        assert "agent.db cannot be read" in store.recall.unreadable
        store.recall.take_found()
        assert store.recall.unreadable is None


def test_a_change_between_reopening_and_the_rewrite_survives_a_kill(tmp_path):
    with closing(begun(tmp_path, row("a"))) as store:
        fail_one_write(store)
        retry(store)
        assert store.needs_rewrite

        if change(store, "acknowledged"):
            assert store.flush(DEADLINE)

        assert row("acknowledged") in after_a_kill(tmp_path).entries


def test_a_ledger_that_was_removed_during_the_fault_is_created_again(tmp_path):
    with closing(begun(tmp_path, row("a"))) as store:
        fail_one_write(store)
        (tmp_path / "agent.ledger").unlink()
        retry(store)
        store.replace_entries([row("a")])
        assert store.flush(DEADLINE)

        assert change(store, "acknowledged") == 0
        assert row("acknowledged") in after_a_kill(tmp_path).entries


def test_a_stop_warns_if_the_file_was_removed_just_before(tmp_path, caplog):
    with closing(begun(tmp_path, row("a"))):
        (tmp_path / "agent.db").unlink()

    assert "may lack the latest changes, which are then lost: it was removed" in caplog.text
