"""The repair after a failed sync: it heals, and no outcome is worse than without it.

A page that the kernel has dropped is imitated by zeros. `test_power_cuts.py` has a real disk.
"""

import errno
import itertools
import os
import sqlite3
import threading
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from discoagent.store import store as module
from discoagent.store.database import Database
from discoagent.store.files import Files
from tests.store.stores import after_a_kill, begun, events, retry, row
from tests.waiting import DEADLINE, wait_until

PAGE = 4096
OLD = [row(f"old-{number}") for number in range(200)]
NEW = [row(f"new-{number}") for number in range(20)]
IN_LEDGER = row("only in the ledger")
ALL = [*OLD, *NEW, IN_LEDGER]
HISTORY = events(*range(1, 2_001))
DAMAGES = ["none", "dropped", "merged"]
STEPS = [
    (os, "fsync"),
    (Path, "replace"),
    (Path, "unlink"),
    (Database, "is_intact"),
    (Database, "rebuild"),
    (Database, "write"),
]


def io_error(*_):
    raise OSError(errno.EIO, os.strerror(errno.EIO))


@pytest.fixture(autouse=True)
def no_timed_look(monkeypatch):
    monkeypatch.setattr(module, "LOOK_SECONDS", 10 * DEADLINE)
    monkeypatch.setattr(module, "RETRY_SECONDS", 10 * DEADLINE)


@contextmanager
def after_a_failed_sync(directory, damage):
    """Run a store whose log has a gap. SQLite has `merged` a dropped page of the history."""
    with closing(begun_and_synced(directory)) as former:
        former.append_events(HISTORY)
    history_page = root_page(directory, "events")
    with closing(begun_and_synced(directory)) as store:
        log = directory / "agent.db-wal"
        synced = log.stat().st_size
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "fdatasync", io_error)
            store.keep({it.key: it for it in NEW}, len(ALL))
            store.request_fsync()
            assert store.flush(DEADLINE)
            wait_until(lambda: store.needs_rewrite)
        store.keep({IN_LEDGER.key: IN_LEDGER}, len(ALL))
        assert store.write_ahead() == 0
        if damage == "dropped":
            zero(log, synced, log.stat().st_size - synced)
        elif damage == "merged":
            zero(directory / "agent.db", (history_page - 1) * PAGE, PAGE)
        yield store


def begun_and_synced(directory):
    """Wait for the sync of the start, so that it is not the one that fails."""
    synced = threading.Event()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fdatasync", lambda _: synced.set())
        store = begun(directory, *OLD)
        assert synced.wait(DEADLINE)
    return store


def root_page(directory, table):
    with closing(sqlite3.connect(directory / "agent.db")) as db:
        return db.execute("SELECT rootpage FROM sqlite_master WHERE name = ?", [table]).fetchone()[
            0
        ]


def zero(path, offset, length):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(bytes(length))


def rewrite(store):
    """Answer the store's request for all entries, as the agent does."""
    store.replace_entries(ALL)
    assert store.flush(DEADLINE)


def contents(directory):
    return {it.name: (it.stat().st_ino, it.read_bytes()) for it in directory.iterdir()}


@contextmanager
def before_each_step(action):
    """Call `action` in the store's writer before each step that uses the disk."""
    is_acting = False

    def preceded(step):
        def run(*arguments, **options):
            nonlocal is_acting
            if threading.current_thread().name == "store" and not is_acting:
                is_acting = True
                try:
                    action()
                finally:
                    is_acting = False
            return step(*arguments, **options)

        return run

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in STEPS:
            patch.setattr(owner, name, preceded(getattr(owner, name)))
        yield


@pytest.mark.parametrize("damage", DAMAGES)
def test_the_repair_stores_all_entries(tmp_path, caplog, damage):
    with after_a_failed_sync(tmp_path, damage) as store:
        before = contents(tmp_path)
        retry(store)
        assert not after_a_kill(tmp_path).good
        rewrite(store)

        assert not store.needs_rewrite
        assert store.events_after(1, 0) == (None if damage == "merged" else HISTORY)
        assert ("its history is lost" in caplog.text) == (damage == "merged")
        after = contents(tmp_path)
        assert set(after) == set(before)
        assert all(after[name][0] != before[name][0] for name in ("agent.db-wal", "agent.ledger"))
        store.keep({row("later").key: row("later")}, len(ALL) + 1)
        assert store.write_ahead() == 0
        recalled = after_a_kill(tmp_path)
        assert (set(recalled.entries), recalled.good) == ({*ALL, row("later")}, True)

    with closing(Database(tmp_path / "agent.db")) as db:
        assert db.is_intact()


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_kill_at_any_step_loses_no_more_than_a_kill_before(tmp_path, damage):
    found = []
    with after_a_failed_sync(tmp_path, damage) as store:
        before = set(after_a_kill(tmp_path).entries)
        with before_each_step(lambda: found.append(set(after_a_kill(tmp_path).entries))):
            retry(store)
            rewrite(store)

    assert before == (set(OLD) if damage == "dropped" else set(ALL))
    assert len(found) > len(STEPS)
    assert [before - it for it in found] == [set()] * len(found)


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_step_that_fails_loses_nothing_and_is_retried(tmp_path, damage):
    for failing in itertools.count():
        directory, steps = tmp_path / str(failing), itertools.count()

        def fail_once(steps=steps, failing=failing):
            if next(steps) == failing:
                io_error()

        with after_a_failed_sync(directory, damage) as store:
            before = set(after_a_kill(directory).entries)
            with before_each_step(fail_once):
                retry(store)
            assert set(after_a_kill(directory).entries) >= before

            retry(store)
            rewrite(store)
            assert not store.needs_rewrite
            assert set(after_a_kill(directory).entries) == set(ALL)
        if next(steps) <= failing:
            break
    assert failing > len(STEPS)


@pytest.mark.parametrize("fault", ["syncs fail", "full"])
def test_nothing_changes_while_the_disk_is_not_ready(tmp_path, monkeypatch, fault):
    with after_a_failed_sync(tmp_path, "none") as store:
        before = contents(tmp_path)
        if fault == "full":
            monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result([PAGE, PAGE] + [1] * 8))
        else:
            monkeypatch.setattr(os, "fsync", io_error)
        for _ in range(100):
            retry(store)

        assert contents(tmp_path) == before
        assert store.error is None
        assert store.needs_rewrite


def test_nothing_is_probed_without_a_failed_sync(tmp_path):
    steps = []
    with closing(begun(tmp_path, *OLD)) as store, before_each_step(lambda: steps.append(1)):
        retry(store)

        assert steps == []


def test_an_unreadable_file_is_set_aside_only_after_a_successful_probe(tmp_path):
    with after_a_failed_sync(tmp_path, "none") as store:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Files, "check_readable", io_error)
            with pytest.MonkeyPatch.context() as failing_syncs:
                failing_syncs.setattr(os, "fsync", io_error)
                retry(store)
            assert not list(tmp_path.glob("*broken*"))
            retry(store)
        rewrite(store)

        assert len(list(tmp_path.glob("agent.db.broken-*"))) == 1
        assert set(after_a_kill(tmp_path).entries) == set(ALL)


def test_an_unreadable_block_ends_the_log_and_the_ledger(tmp_path, monkeypatch):
    read = os.read

    def read_first_page(fd, size):
        if threading.current_thread().name != "store":
            return read(fd, size)
        return io_error() if os.lseek(fd, 0, os.SEEK_CUR) else read(fd, PAGE)

    with after_a_failed_sync(tmp_path, "none") as store:
        monkeypatch.setattr(os, "read", read_first_page)
        retry(store)
        rewrite(store)

        assert not store.needs_rewrite
        assert store.events_after(1, 0) == HISTORY
        assert set(after_a_kill(tmp_path).entries) == set(ALL)
