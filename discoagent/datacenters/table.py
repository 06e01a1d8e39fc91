"""A table: the slices of one view, and the log from which its askers are served."""

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice

from discoagent.core.entry import UNKNOWN, Cause, Entry
from discoagent.core.peer import NEVER
from discoagent.datacenters import limits
from discoagent.datacenters.messages import (
    NOWHERE,
    Change,
    Cursor,
    Position,
    SliceKey,
    State,
    Step,
    Update,
    ViewKey,
    Want,
)

CHANGE_BYTES, STEP_BYTES = 40, 32  # on the wire, beside the texts and packed values
_MOVED, _HOST = "\0", "\1"  # in the log, in place of an id


@dataclass(slots=True)
class Slice:
    """The entries of one name on one node, by id. `host`: see `codec.pack_host`."""

    position: Position = NOWHERE
    state: State = State.DOUBTFUL
    host: bytes = b""
    entries: dict[str, Entry] = field(default_factory=dict)


@dataclass(slots=True)
class Transfer:
    """An update in pages, with the cursor and the dates of the moment when it was made."""

    cursor: Cursor
    date: float
    steady_date: float
    pages: list[tuple[Change, ...]]
    unmade: Iterator[tuple[Change, ...]]  # further pages
    used: float
    sent: bool = False  # its last page was the last to be asked for

    def has(self, page: int) -> bool:
        """Return whether there is a page with this number, and make it if so."""
        self.pages += islice(self.unmade, max(page + 1 - len(self.pages), 0))
        return page < len(self.pages)


class Table[S: Slice]:
    """The content of a view as of its `date`. Each `STEADY` node was alive after `steady_date`.

    `size` is the number of its entries.
    """

    def __init__(self, key: ViewKey, epoch: int, news: set[ViewKey]) -> None:
        """The table adds its key to `news` when its askers should be answered."""
        self.key = key
        self.slices: dict[SliceKey, S] = {}
        self.size = 0
        self.date = self.steady_date = NEVER
        self.is_withheld = False  # it is built over several turns, and not served meanwhile
        self._epoch = epoch
        self._news = news
        self._log: deque[tuple[SliceKey | None, str, Cause]] = deque(maxlen=limits.LOG_MAX)
        self._number = self._urgent = self._swept = 0
        self._ended: dict[SliceKey, float] = {}  # slices without entries, the oldest first
        self._transfers: dict[Cursor | None, Transfer] = {}  # by base

    # ---- changing

    def put(self, key: SliceKey, entry_id: str, entry: Entry | None, cause: Cause) -> None:
        """Add, replace or remove an entry of an existing slice."""
        entries = self.slices[key].entries
        self.size -= len(entries)
        if entry is None:
            entries.pop(entry_id, None)
        else:
            entries[entry_id] = entry
        self.size += len(entries)
        self._note(key, entry_id, cause)
        self._hurry()

    def describe(
        self, key: SliceKey, position: Position, state: State, host: bytes, now: float
    ) -> None:
        """Set the rest of a slice, after its entries. That goes with the next answer (rule 8)."""
        it = self.slices[key]
        if it.entries:
            self._ended.pop(key, None)
        else:
            self._ended.setdefault(key, now)
        if host and host != it.host:
            it.host = host
            self._note(key, _HOST)
        if (position, state) != (it.position, it.state):
            it.position, it.state = position, state
            self._note(key, _MOVED)

    def wake(self) -> None:
        """Have the askers answered although no entry has changed: they wait for the date."""
        self._note(None, _MOVED)
        self._hurry()

    def release(self) -> None:
        """Serve a table that was withheld. All askers get a snapshot, which they share."""
        if self.is_withheld:
            self.is_withheld = False
            self.wake()
            self._log.clear()

    def drop(self, key: SliceKey) -> None:
        """Forget a slice without entries."""
        del self.slices[key]
        self._ended.pop(key, None)
        self._note(None, _MOVED)  # two snapshots with one cursor must have the same pages

    def in_use(self, key: SliceKey) -> bool:
        """Return whether a slice without entries must not be forgotten yet."""
        return False

    def sweep(self, now: float, forget_after: float, views: int = 1) -> None:
        """Forget old slices without entries, old steps of the log, and unused pages.

        The log shares its bound with those of the other `views` on its shelf.
        """
        for _ in range(len(self._ended)):
            key, since = next(iter(self._ended.items()))
            if now - since <= forget_after and len(self._ended) <= limits.ENDED_MAX:
                break
            if self.in_use(key):
                del self._ended[key]
                self._ended[key] = now
            else:
                self.drop(key)
        # A delta of more steps than the table has entries is no better than a snapshot.
        spare = min(limits.LOG_MIN, limits.LOGS_SPARE_MAX // views)
        kept = max(spare + self.size, self._number - self._swept)
        for _ in range(len(self._log) - kept):
            self._log.popleft()
        self._swept = self._number
        for base, transfer in list(self._transfers.items()):
            if now - transfer.used > limits.TRANSFER_LIFE:
                del self._transfers[base]

    def _note(self, key: SliceKey | None, entry_id: str, cause: Cause = UNKNOWN) -> None:
        self._log.append((key, entry_id, cause))
        self._number += 1

    def _hurry(self) -> None:
        self._urgent = self._number
        self._news.add(self.key)

    # ---- serving

    def has_news(self, cursor: Cursor | None) -> bool:
        """Return whether an asker at this cursor should be answered at once."""
        if self.is_withheld:
            return False
        return cursor is None or cursor.number < self._urgent or not self._reaches(cursor)

    def is_at(self, cursor: Cursor | None) -> bool:
        """Return whether an asker at this cursor lacks nothing but the dates."""
        return cursor == (self._epoch, self._number)

    def update(self, want: Want, now: float) -> Update:
        """Return the next page for an asker."""
        base = want.cursor
        if base is not None and self.is_at(base):
            return Update(self.key, base, base, _age(self.date, now), _age(self.steady_date, now))
        base, transfer, page = self._continued(want) or (*self._begun(base, now), 0)
        last = not transfer.has(page + 1)
        transfer.used, transfer.sent = now, last
        ages = _age(transfer.date, now), _age(transfer.steady_date, now)
        if not last:  # this dates nothing, but tells the asker whether the rest is worth a wait
            ages = _age(self.date, now), None
        elif want.cursor is None and self.has_news(transfer.cursor):
            ages = None, None  # a new view is not shown before the delta that follows
        return Update(self.key, transfer.cursor, base, *ages, transfer.pages[page], page, last)

    def updates(self, want: Want, now: float) -> Iterator[Update]:
        """Yield the pages that an asker lacks. A transfer is followed by the changes since then."""
        while True:
            update = self.update(want, now)
            yield update
            if not update.last:
                want = Want(self.key, want.cursor, update.cursor, update.page + 1)
            elif update.page:
                want = Want(self.key, update.cursor)
            else:
                return

    def _reaches(self, cursor: Cursor) -> bool:
        return cursor.epoch == self._epoch and 0 <= self._number - cursor.number <= len(self._log)

    def _continued(self, want: Want) -> tuple[Cursor | None, Transfer, int] | None:
        for base in (want.cursor, None):
            transfer = self._transfers.get(base)
            if transfer and transfer.cursor == want.target and transfer.has(want.page):
                return base, transfer, want.page
        return None

    def _begun(self, base: Cursor | None, now: float) -> tuple[Cursor | None, Transfer]:
        """Return a delta if that is possible, else a snapshot. Askers share those with pages."""
        if base is not None and not self._reaches(base):
            base = None
        transfer = self._transfers.get(base)
        if transfer is not None and self._reaches(transfer.cursor):
            return base, transfer
        pages = _paged(self._snapshot() if base is None else self._delta(base))
        made = [] if base is None else list(pages)  # a delta reads the present slices
        cursor = Cursor(self._epoch, self._number)
        transfer = Transfer(cursor, self.date, self.steady_date, made, pages, now)
        if transfer.has(1):
            if base is not None and not self._make_room(base):
                return self._begun(None, now)
            self._transfers[base] = transfer
        return base, transfer

    def _make_room(self, base: Cursor) -> bool:
        """Return whether a delta from this base has room. Else a newer snapshot is to serve."""
        deltas = [key for key in self._transfers if key not in (None, base)]
        if len(deltas) < limits.TRANSFERS_MAX:
            return True
        if sent := [key for key in deltas if self._transfers[key].sent]:
            del self._transfers[sent[0]]
        elif sum(len(self._transfers[key].pages) for key in deltas) < limits.TRANSFER_PAGES_SPARE:
            return True
        elif None in self._transfers and self._transfers[None].cursor <= base:
            del self._transfers[None]
        return bool(sent)

    def withdraw_pages(self) -> None:
        """End the transfers in progress: they may have entries that must not be sent any more."""
        self._transfers.clear()

    def _snapshot(self) -> Iterator[Change]:
        """Return the slices as they are now. Only the copying is done at once."""
        slices = self.slices.items()
        copied = [(key, it.position, it.state, it.host, it.entries.copy()) for key, it in slices]
        return (
            Change(*key, position, state, host, {name: (it, UNKNOWN) for name, it in held.items()})
            for key, position, state, host, held in copied
        )

    def _delta(self, base: Cursor) -> Iterator[Change]:
        causes: dict[SliceKey, dict[str, Cause]] = {}
        for key, entry_id, cause in [*islice(reversed(self._log), self._number - base.number)][
            ::-1
        ]:
            if key is not None:
                causes.setdefault(key, {})[entry_id] = cause
        for key, changed in causes.items():
            it = self.slices.get(key) or Slice(state=State.GONE)
            changed.pop(_MOVED, None)
            host = it.host if changed else b""
            changed.pop(_HOST, None)
            steps = {name: (it.entries.get(name), cause) for name, cause in changed.items()}
            yield Change(*key, it.position, it.state, host, steps)


def _age(date: float, now: float) -> float | None:
    return None if date == NEVER else now - date


def _head_bytes(change: Change) -> int:
    return CHANGE_BYTES + len(change.name.encode()) + len(change.node) + len(change.host)


def _step_bytes(entry_id: str, step: Step) -> int:
    entry, cause = step
    size = STEP_BYTES + len(entry_id.encode()) + len(cause.word) + len(cause.actor)
    return size if entry is None else size + packed_bytes(entry)


def packed_bytes(entry: Entry) -> int:
    """Return the size of an entry's owner and body."""
    assert isinstance(entry.body, bytes)
    return len(entry.owner) + len(entry.body)


def bytes_of(changes: Iterable[Change]) -> int:
    """Return the size of changes on the wire, at most."""
    return sum(
        _head_bytes(it) + sum(map(_step_bytes, it.steps, it.steps.values(), strict=True))
        for it in changes
    )


def _paged(changes: Iterable[Change]) -> Iterator[tuple[Change, ...]]:
    """Yield at least one page. A large slice is divided among several; the first has its host."""
    page: list[Change] = []
    size = 0
    for change in changes:
        if size >= limits.PAGE_BYTES:
            yield tuple(page)
            page, size = [], 0
        size += _head_bytes(change)
        part = change
        steps: dict[str, Step] = {}
        for entry_id, step in change.steps.items():
            if size >= limits.PAGE_BYTES and steps:
                yield (*page, part._replace(steps=steps))
                part = change._replace(host=b"")
                page, steps, size = [], {}, _head_bytes(part)
            steps[entry_id] = step
            size += _step_bytes(entry_id, step)
        page.append(part._replace(steps=steps))
    yield tuple(page)
