"""Syncs the lasting file in a thread. Requests that arrive during a sync share the next one.

It keeps no copy of the rows. When it needs a new file, `needs_all` asks the event loop for them.
"""

import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path
from typing import Any

import msgpack

from discoagent.store.lasting import LastingFile, Position
from discoagent.store.rows import Identity, Key, Row, row_values
from discoagent.system.stall_guard import StallGuard
from discoagent.system.troubles import UNTIL_ENDED, Troubles

CLOSE_SECONDS = 30.0


@dataclass(slots=True)
class _Request:
    """`rows`: all rows, for a new file. `changes` follow them."""

    position: Position
    changes: dict[Key, Row | None] = field(default_factory=dict)
    rows: Iterable[Row] | None = None
    lineage: Sequence[int] = ()


class Fsyncer:
    """Call its methods in the event loop, except for `close`."""

    def __init__(
        self,
        path: Path,
        identity: Identity,
        *,
        is_lasting: Callable[[Row], bool],
        before_try: Callable[[int], None],
        on_tried: Callable[[], None],
    ) -> None:
        """The thread calls `before_try` with the number of a change, and `on_tried` afterwards."""
        self._path, self._file = path, LastingFile(path, identity)
        self._is_lasting, self._before_try, self._on_tried = is_lasting, before_try, on_tried
        self._thread = StallGuard(CLOSE_SECONDS)
        self._pack: Callable[[Any], bytes] = msgpack.Packer().pack  # for that thread
        self._failure = Troubles(None, lasts=UNTIL_ENDED)  # `doctor` reads `error`
        self._changed = threading.Condition()  # guards the fields below
        self._due: _Request | None = None
        self._running: _Request | None = None
        self._needs_new_file = True
        self.tried = 0  # the number of the last change that was synced, or whose sync has failed
        self.error: str | None = None  # of the last try

    @property
    def needs_all(self) -> bool:
        """True if the file is full or removed, or has failed, and `sync_all` has not followed."""
        with self._changed:
            is_requested = any(it and it.rows is not None for it in (self._due, self._running))
            return self._needs_new_file and not is_requested

    def sync(self, position: Position, changes: Mapping[Key, Row | None]) -> None:
        """Begin to sync these rows; None stands for a removed one."""
        with self._changed:
            is_queued = self._due is not None
            request = self._due = self._due or _Request(position)
            request.position = position
            request.changes.update(changes)
        if not is_queued:
            self._thread.later(self._try_due)

    def sync_all(self, position: Position, lineage: Sequence[int], rows: Iterable[Row]) -> None:
        """Begin to write a new file. The thread iterates over `rows`."""
        with self._changed:
            former, self._due = self._due, _Request(position, {}, rows, lineage)
        if former is None:
            self._thread.later(self._try_due)

    def wait(self, seconds: float) -> None:
        """Wait until the requested syncs have been tried."""
        with self._changed:
            self._changed.wait_for(lambda: not (self._due or self._running), seconds)

    def close(self) -> None:
        """Wait for the requested syncs, and end the thread. Raises StallError."""
        try:
            self._thread.call(self._file.close)
        finally:
            self._thread.close()
            self._failure.clear()

    # ---- in the thread

    def _try_due(self) -> None:
        with self._changed:
            request = self._running = self._due
            self._due = None
        assert request is not None
        self._before_try(request.position.number)
        error, is_synced = self.error, False
        try:
            is_synced = self._write(request)
        except Exception as failure:  # noqa: BLE001 - such as MemoryError; a new file is tried
            self._file.close()
            error = self._report(failure)
        if is_synced:
            error = None
            self._failure.end(None, f"{self._path} can be synced again")
        with self._changed:
            self.error, self._running = error, None
            self._needs_new_file = not is_synced or self._file.is_full
            if is_synced or error is not None:  # else it was removed, and the new file follows
                self.tried = request.position.number
            self._changed.notify_all()
        self._on_tried()

    def _write(self, request: _Request) -> bool:
        changes = self._packed(request.changes.items())
        if request.rows is None:
            return self._file.append(request.position, b"".join(changes))
        rows = self._packed((it.key, it) for it in request.rows if self._is_lasting(it))
        probe = self.error is not None
        self._file.replace(request.position, request.lineage, chain(rows, changes), probe=probe)
        return True

    def _packed(self, rows: Iterable[tuple[Key, Row | None]]) -> Iterator[bytes]:
        for key, row in rows:
            is_kept = row is not None and self._is_lasting(row)
            yield self._pack(key) + self._pack(row_values(row) if row and is_kept else None)

    def _report(self, failure: Exception) -> str:
        error: str = getattr(failure, "strerror", None) or type(failure).__name__
        self._failure.report(
            None,
            f"{self._path} cannot be synced ({error}): a power loss may undo changes",
            "repair the disk; the agent retries by itself",
            bug=None if isinstance(failure, OSError | MemoryError) else failure,
        )
        return error
