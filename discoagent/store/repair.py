"""Repairs the store's files after a failed sync, once the disk works again.

Linux does not retry a failed write. It keeps the page in its cache for a while, as if it were on
the disk. So SQLite's log has a *gap*, which shows only when the kernel drops that page.

SQLite verifies the checksums of its log when it opens the database, but not when it merges the log.
Merging a dropped page would damage the database. So the log is replaced by a synced copy, and the
database is closed without a merge. At the next open, SQLite keeps the commits before any gap.

After each step, the files have at least what a kill before the repair would have left.
"""

import contextlib
import errno
import os
from pathlib import Path

from discoagent import durable
from discoagent.store.database import Database
from discoagent.store.files import READ_BYTES, Files
from discoagent.store.rows import BrokenStoreError
from discoagent.system import safe_paths

ROOM_BYTES_MAX = 64 * 1024 * 1024  # the free space that a repair requires at most


def prepare(files: Files) -> bool:
    """Copy SQLite's log if the disk works and has room. Returns False, and changes nothing, if not.

    The database may be open, but nothing may write to it until `replace_log`.
    """
    try:
        if not _has_room(files):
            return False
        _probe(_copy_of(files.wal))
        _copy(files.wal)
    except (OSError, MemoryError):
        return False
    return True


def replace_log(files: Files) -> None:
    """Put the copy of the log in place, and check the closed database. Raises if that fails."""
    _replace_by_copy(files.wal)
    try:
        files.check_readable()
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        files.give_up(error.strerror)  # the disk works, so the failed write has left it like this
        return
    try:
        _check(files)
    except BrokenStoreError as error:
        files.set_aside(error)


def replace_ledger(files: Files) -> None:
    """Replace the ledger by a synced copy, because it may have a gap too. Raises OSError."""
    with contextlib.suppress(safe_paths.ExposedError):  # the store uses no such ledger
        _copy(files.ledger)
        _replace_by_copy(files.ledger)


def _has_room(files: Files) -> bool:
    """Return whether the rewrite will fit. If it failed, nothing would be stored any more."""
    used = sum(path.stat().st_size for path in (files.path, files.wal) if path.exists())
    disk = os.statvfs(files.path.parent)
    return disk.f_bavail * disk.f_frsize >= min(2 * used, ROOM_BYTES_MAX)


def _probe(path: Path) -> None:
    """Sync one new byte, which spares a broken disk the whole copy. Raises OSError."""
    path.unlink(missing_ok=True)
    with durable.new_file(path, 0o600) as file:
        path.unlink()
        file.write(b"?")
        durable.sync_file(file)


def _check(files: Files) -> None:
    """Rebuild the database if it is damaged: SQLite may have merged a dropped page by itself."""
    db = Database(files.path)
    try:
        if not db.is_intact():
            db.rebuild()
            text = f"{files.path} was damaged by a write error: its history is lost"
            files.losses.report("broken", text, "check the disk")
    finally:
        db.abandon(keep_log=True)


def _copy_of(path: Path) -> Path:
    return path.with_name(f"{path.name}.copy")


def _copy(path: Path) -> None:
    """Copy a file, if it exists, and sync the copy. Raises OSError, and then leaves no copy."""
    copy = _copy_of(path)
    copy.unlink(missing_ok=True)
    if not path.exists():
        return
    source = safe_paths.open_file(path, os.O_RDONLY)
    try:
        with durable.new_file(copy, 0o600) as file:
            while data := _read(source):
                file.write(data)
            durable.sync_file(file)
    except BaseException:
        copy.unlink(missing_ok=True)
        raise
    finally:
        os.close(source)


def _read(fd: int) -> bytes:
    """Return the next bytes. An unreadable block ends the file: no record after it would count."""
    try:
        return os.read(fd, READ_BYTES)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return b""


def _replace_by_copy(path: Path) -> None:
    copy = _copy_of(path)
    try:
        if path.exists():  # SQLite deletes a log that it has merged, and that must not return
            copy.replace(path)
    finally:
        with contextlib.suppress(OSError):
            copy.unlink()
    durable.sync_directory(path.parent)
