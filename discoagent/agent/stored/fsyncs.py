"""Requests the syncs of `fsync_rules.py`, and delays the answers that wait for them."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Any

from discoagent.agent.stored.fsync_rules import EXEMPT_CAUSES, Need, need_by_lifetime
from discoagent.agent.stored.rows import TOMBSTONE
from discoagent.core.effects import EntryEvent
from discoagent.core.entry import CauseWord, Key, Kind
from discoagent.store.rows import Row
from discoagent.store.store import Store
from discoagent.system.timers import no_later_than

PATIENCE = 1.0  # seconds for which an answer waits; a memory card takes up to 0.3 s
SOON_SECONDS = 1.0  # so leases cause at most one sync a second
RETRY_SECONDS = 5.0
OTHERS_MAX = 256  # changed rows that need no sync, but join the next one
CATCH_UP_SECONDS = 30.0  # between two new files for the changes beyond that
_PRESENCE, _MEMBER = Kind.PRESENCE, Kind.MEMBER  # quicker than the enums' attributes
_NONE, _NOW = Need.NONE, Need.NOW


class Fsyncs:
    """The syncs of one incarnation.

    Only a few changes that need no sync are remembered. So they cost no memory, and delay no
    answer. After more of them, the lasting file is *partial* until a new one has been written.
    Check results of static instances and leases, and the node's tables, are always remembered,
    because a start takes those rows even from a partial file.
    """

    def __init__(
        self,
        store: Store,
        loop: asyncio.AbstractEventLoop,
        *,
        write_ahead: Callable[[], object],
        all_rows: Callable[[], Iterable[Row]],
        when_written: Callable[[Callable[[], None]], None],
        on_slow: Callable[[float], None],
    ) -> None:
        """The first three are those of `Persistence`. `on_slow` gets the seconds of a vain wait."""
        self._store, self._loop = store, loop
        self._write_ahead, self._all_rows = write_ahead, all_rows
        self._when_written, self._on_slow = when_written, on_slow
        self.awaited_changes = 0  # so far; an answer waits if its request has raised this
        self._need = Need.NONE  # of the changes that `keep` gets next
        self._static_metas: set[Key] = set()  # among those changes
        self._checked: set[Key] = set()  # likewise: static instances and leases with a new result
        self._needed: dict[Key, Row | None] = {}  # these two are for the next sync
        self._others: dict[Key, Row | None] = {}
        self._is_partial = False
        self._is_due = False
        self._awaited = 0  # the last change whose answer waits for its sync
        self._overdue = 0  # until this change is synced, no answer waits
        self._waiting: deque[tuple[int, Callable[[], None], asyncio.TimerHandle]] = deque()
        self._soon: asyncio.TimerHandle | None = None
        self._new_file: asyncio.TimerHandle | None = None
        self._new_file_at = -inf
        self._is_closed = False

    # ---- changes

    def note(self, event: EntryEvent) -> None:
        """Record a change of one of this node's entries."""
        for entry in (event.entry, event.before):
            if entry is None or not (need := need_by_lifetime(entry.owner)):
                continue
            if entry.kind is _PRESENCE:
                if need is _NOW:
                    self._static_metas.add(entry.key)
            elif event.cause.word not in EXEMPT_CAUSES:
                self.require(need)
            elif event.cause.word == CauseWord.CHECK:
                self._checked.add(entry.key)

    def require(self, need: Need) -> None:
        """Record the `Need` of a change that `keep` will get."""
        self._need = max(self._need, need)
        self.awaited_changes += need is _NOW

    def keep(self, rows: Mapping[Any, Row | None]) -> None:
        """Collect changed rows, which the store has just got."""
        need, self._need = self._need, _NONE
        metas, checked, needed = self._static_metas, self._checked, self._needed
        for key, row in rows.items():
            if key[0] is _PRESENCE and key not in metas:
                continue
            is_table = key[0] is _MEMBER and key[:2] != TOMBSTONE  # processes make many of those
            if need or is_table or key in needed or key in checked:
                needed[key] = row
            elif not self._is_partial:
                self._others[key] = row
        if len(self._others) > OTHERS_MAX:
            self._is_partial = True
            self._others.clear()
        metas.clear()
        checked.clear()
        if need is _NOW:
            self._is_due = True
        elif need and self._soon is None and not self._is_closed:
            self._soon = self._loop.call_later(SOON_SECONDS, self._sync_now)

    def replaced(self) -> None:
        """Record that the store has got all rows, which it syncs by itself."""
        self._is_partial = False
        self._take_changes()

    def _take_changes(self) -> dict[Key, Row | None]:
        if self._soon is not None:
            self._soon.cancel()
        changes = self._others | self._needed
        self._needed, self._others, self._soon = {}, {}, None
        return changes

    # ---- syncs

    def request_if_due(self) -> None:
        """Call this when the ledger or the writer has got all changes so far."""
        if self._is_due:
            self._is_due = False
            self._awaited = self._sync()

    def _sync_now(self) -> None:
        self._write_ahead()
        if self._soon is not None:  # else that has requested the sync
            self._sync()

    def _sync(self) -> int:
        if self._store.needs_all_rows:
            return self._sync_all()
        if self._is_partial:
            delay = self._new_file_at + CATCH_UP_SECONDS - self._loop.time()
            self._sync_all_after(max(delay, SOON_SECONDS))
        return self._store.sync(self._take_changes(), is_partial=self._is_partial)

    def _sync_all(self) -> int:
        if self._new_file is not None:
            self._new_file.cancel()
        self._new_file, self._new_file_at = None, self._loop.time()
        self.replaced()
        return self._store.sync_all(self._all_rows())

    def _sync_all_after(self, seconds: float) -> None:
        """Write a new file after at most so many seconds."""
        if not self._is_closed:
            due = self._loop.time() + seconds
            self._new_file = no_later_than(self._loop, self._new_file, due, self._catch_up)

    def _catch_up(self) -> None:
        self._new_file = None
        self._write_ahead()
        if self._is_partial or self._store.needs_all_rows:
            self._sync_all()

    def tried(self) -> None:
        """Process the end of a sync."""
        while self._waiting and self._store.is_synced(self._waiting[0][0]):
            self._answer_first()
        if self._store.needs_all_rows and not self._is_closed:
            if self._store.sync_error is None:
                self._write_ahead()
                self._sync_all()
            else:
                self._sync_all_after(RETRY_SECONDS)

    # ---- answers

    def when_synced(self, answer: Callable[[], None]) -> None:
        """Call `answer` once the awaited changes so far survive a power loss."""
        self._write_ahead()
        if self._store.is_synced(self._awaited) or not self._store.is_synced(self._overdue):
            self._when_written(answer)
        else:
            timer = self._loop.call_later(PATIENCE, self._give_up)
            self._waiting.append((self._awaited, answer, timer))

    def _answer_first(self) -> None:
        _, answer, timer = self._waiting.popleft()
        timer.cancel()
        self._when_written(answer)  # the sync may have failed

    def _give_up(self) -> None:
        self._overdue = self._waiting[-1][0]
        self._on_slow(PATIENCE)
        while self._waiting:
            self._answer_first()

    def close(self) -> None:
        """Sync all changes, and pass on the waiting answers."""
        self._is_closed = True
        for timer in (self._soon, self._new_file):
            if timer is not None:
                timer.cancel()
        self._write_ahead()
        if self._is_partial or self._store.needs_all_rows:
            self._sync_all()
        elif self._needed or self._others:
            self._sync()
        if self._waiting:
            self._store.await_syncs(PATIENCE)
        while self._waiting:
            self._answer_first()
