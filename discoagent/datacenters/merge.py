"""The merge of one view's copies, slice by slice: rules 3 to 5.

A copy stores only where it differs from the shown slice. So the copies share their entries, a
change costs the same in a slice of any size, and its cause waits with it until it is shown.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from discoagent.core.effects import EntryEvent, EventKind
from discoagent.core.entry import UNKNOWN, Cause, Entry
from discoagent.core.peer import NEVER
from discoagent.datacenters import limits
from discoagent.datacenters.messages import (
    NOWHERE,
    Change,
    Position,
    SliceKey,
    State,
    Step,
    ViewKey,
)
from discoagent.datacenters.table import Slice, Table, packed_bytes

ENTRY_BYTES, COPY_BYTES = 300, 600  # in memory, beside the packed values

Source = tuple[str, str]
"""A remote datacenter and the address of a gateway; or "" and a gateway of this mesh."""


@dataclass(slots=True)
class Meter:
    """The approximate bytes of all views of an agent."""

    used: int = 0


@dataclass(slots=True)
class Copy:
    """A slice as one source has it. `size` is the number of its entries."""

    differs: dict[str, Step]
    position: Position = NOWHERE
    state: State = State.GONE
    host: bytes = b""
    size: int = 0


@dataclass(slots=True)
class MergedSlice(Slice):
    """A slice as it is shown. If it is hidden, it has no entries but keeps its position."""

    copies: dict[Source, Copy] = field(default_factory=dict)
    hidden_at: float | None = None


class MergedTable(Table[MergedSlice]):
    """The shown slices and their copies. `events` collects the changes; `weight` is in bytes."""

    def __init__(self, key: ViewKey, epoch: int, news: set[ViewKey], meter: Meter) -> None:
        super().__init__(key, epoch, news)
        self.events: list[EntryEvent] = []
        self.weight = 0
        self.waiting: dict[SliceKey, float] = {}  # slices that time may change, and since when
        self._meter = meter

    def charge(self, size: int) -> None:
        """Count memory."""
        self.weight += size
        self._meter.used += size

    # ---- the copies

    def copy(self, source: Source, change: Change) -> None:
        """Apply a change to a source's copy. Nothing is shown before `merge`."""
        key = change.name, change.node
        it = self.slices.get(key)
        if it is None:
            it = self.slices[key] = MergedSlice()
            self.charge(COPY_BYTES)
        copy = it.copies.get(source)
        if copy is None:
            copy = it.copies[source] = Copy(dict.fromkeys(it.entries, (None, UNKNOWN)))
            self.charge(COPY_BYTES)
        copy.position, copy.state = change.position, change.state
        if change.host:
            self.charge(len(change.host) - len(copy.host))
            copy.host = change.host
        for entry_id, step in change.steps.items():
            shown = it.entries.get(entry_id)
            before = copy.differs[entry_id][0] if entry_id in copy.differs else shown
            copy.size += (step[0] is not None) - (before is not None)
            self._differ(copy, entry_id, None if step[0] == shown else step)

    def drop_copies(self, source: Source) -> None:
        """Forget all that a source has told."""
        for it in self.slices.values():
            if (copy := it.copies.pop(source, None)) is not None:
                self.charge(-_copy_bytes(copy))

    def replace_causes(self, cause: Cause) -> None:
        """Give this cause to all changes that the copies have and that are not shown yet."""
        for it in self.slices.values():
            for copy in it.copies.values():
                copy.differs = {key: (entry, cause) for key, (entry, _) in copy.differs.items()}

    def in_use(self, key: SliceKey) -> bool:
        """Return whether a source has entries of this slice, on which its deltas build."""
        return any(copy.size for copy in self.slices[key].copies.values())

    def drop(self, key: SliceKey) -> None:
        """Forget a slice without entries."""
        self.charge(-COPY_BYTES - sum(map(_copy_bytes, self.slices[key].copies.values())))
        self.waiting.pop(key, None)
        super().drop(key)

    def _differ(self, copy: Copy, entry_id: str, step: Step | None) -> None:
        if (before := copy.differs.pop(entry_id, None)) is not None:
            self.charge(-_entry_bytes(before[0]))
        if step is not None:
            copy.differs[entry_id] = step
            self.charge(_entry_bytes(step[0]))

    # ---- what is shown

    def merge(self, key: SliceKey, fresh: Mapping[Source, float], now: float) -> None:
        """Show a slice as the fresh sources have it; `fresh` has their steady dates."""
        it = self.slices[key]
        copies = [it.copies[source] for source in fresh if source in it.copies]
        living = [copy for copy in copies if copy.state is not State.GONE]
        best = max(living, key=lambda copy: (copy.position, not copy.differs), default=None)
        steady_date = _steady_date(it, fresh)
        is_steady = steady_date > NEVER
        state = State.STEADY if is_steady else State.DOUBTFUL
        if not is_steady and _begins_hidden(it, best, copies):
            it.hidden_at = now
        since = self.waiting.pop(key, now)
        if best is not None and _may_show(it, best, steady_date, since):
            it.hidden_at = None
            for entry_id, (entry, cause) in list(best.differs.items()):
                self._show(key, entry_id, entry, cause)
            self.describe(key, best.position, state, best.host, now)
            return
        if is_steady:
            self.waiting[key] = since
        if it.hidden_at is not None:
            self.describe(key, it.position, State.GONE, b"", now)
        elif _is_abandoned(it, copies, living):  # rule 4
            self.hide(key, now, None, copies)
        else:
            self.describe(key, it.position, state, b"", now)

    def hide(
        self, key: SliceKey, now: float, cause: Cause | None, copies: Iterable[Copy] = ()
    ) -> None:
        """Remove the entries of a slice, for this cause or for those that the copies know."""
        it = self.slices[key]
        known = {
            entry_id: why
            for copy in copies
            for entry_id, (entry, why) in copy.differs.items()
            if entry is None and why != UNKNOWN
        }
        for entry_id in sorted(it.entries):
            self._show(key, entry_id, None, cause or known.get(entry_id, UNKNOWN))
        it.hidden_at = now
        self.describe(key, it.position, State.GONE, b"", now)

    def _show(self, key: SliceKey, entry_id: str, entry: Entry | None, cause: Cause) -> None:
        it = self.slices[key]
        before = it.entries.get(entry_id)
        for copy in it.copies.values():
            step = copy.differs.get(entry_id, (before, UNKNOWN))
            self._differ(copy, entry_id, None if step[0] == entry else step)
        self.charge(_entry_bytes(entry) - _entry_bytes(before))
        self.put(key, entry_id, entry, cause)
        kind = EventKind.UPDATED if before else EventKind.ADDED
        event = EntryEvent(kind if entry else EventKind.REMOVED, key[1], entry, before, cause)
        self.events.append(event)


def _is_steady(copy: Copy | None) -> bool:
    return copy is not None and copy.state is State.STEADY and copy.size > 0


def _steady_date(it: MergedSlice, fresh: Mapping[Source, float]) -> float:
    """Return the latest steady date of the sources that have this slice steady."""
    dates = (at for source, at in fresh.items() if _is_steady(it.copies.get(source)))
    return max(dates, default=NEVER)


def _begins_hidden(it: MergedSlice, best: Copy | None, copies: list[Copy]) -> bool:
    """Return whether a source has lost the node of a new slice at a later position (rule 5)."""
    is_new = it.position == NOWHERE and it.hidden_at is None
    if not is_new or best is None:
        return False
    is_past_handover = best.position[0] > 0
    return is_past_handover and any(copy.position > best.position for copy in copies)


def _may_show(it: MergedSlice, best: Copy, steady_date: float, waits_since: float) -> bool:
    """Return whether the best copy replaces what is shown."""
    # A position that no steady source reaches is from a mesh that no longer exists.
    is_outdated = steady_date > waits_since + limits.OUTDATED
    if best.position < it.position and not is_outdated:  # rule 3
        return False
    return it.hidden_at is None or steady_date > it.hidden_at  # rule 5


def _is_abandoned(it: MergedSlice, copies: list[Copy], living: list[Copy]) -> bool:
    """Return whether no source has entries of a slice. An empty one must be gone for them all."""
    if it.entries:
        return not any(copy.size for copy in living)
    return bool(copies) and not living


def _entry_bytes(entry: Entry | None) -> int:
    return 0 if entry is None else ENTRY_BYTES + packed_bytes(entry)


def _copy_bytes(copy: Copy) -> int:
    return COPY_BYTES + len(copy.host) + sum(_entry_bytes(it) for it, _ in copy.differs.values())
