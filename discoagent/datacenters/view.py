"""A view of another datacenter: its sources, which of them count, and its dates."""

from collections import deque
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from enum import Enum
from math import inf

from discoagent.core.entry import Cause, CauseWord
from discoagent.core.limits import FIRST_WAIT, QUARANTINE
from discoagent.core.peer import NEVER
from discoagent.datacenters import limits
from discoagent.datacenters.merge import ENTRY_BYTES, MergedTable, Meter, Source
from discoagent.datacenters.messages import (
    Change,
    Cursor,
    Refusal,
    SliceKey,
    Update,
    ViewKey,
    Want,
)
from discoagent.datacenters.table import bytes_of

UNREACHABLE = Cause(CauseWord.DC_UNREACHABLE, b"", 0)
RETURNED = Cause(CauseWord.DC_RETURNED, b"", 0)


class Condition(Enum):
    """What a query of a view gets."""

    LOADING = "loading"  # nothing yet: it waits
    FRESH = "fresh"
    STALE = "stale"
    UNREACHABLE = "unreachable"
    UNKNOWN = "unknown"  # no source knows the datacenter
    LIMIT = "limit"


@dataclass(slots=True)
class Terms:
    """What all views of an importer share. `answering`: the sources that are worth waiting for."""

    meter: Meter
    stale_after: float
    hide_after: float
    answering: set[Source] = field(default_factory=set)
    news: set[ViewKey] = field(default_factory=set)


@dataclass(slots=True)
class Reading:
    """How far a view has one source's copy. `pages` are those of the update to `target`."""

    cursor: Cursor | None = None
    date: float = NEVER
    steady_date: float = NEVER
    refusal: Refusal | None = None
    target: Cursor | None = None
    base: Cursor | None = None
    pages: list[tuple[Change, ...]] = field(default_factory=list)
    weight: int = 0
    progressed: float = NEVER  # when a page of current data last arrived, here or at that source
    steps: int = 0  # received before the view had a date
    uncopied: deque[Change] = field(default_factory=deque)  # of a large new view: see `refresh`

    def is_arriving(self, now: float) -> bool:
        """Return whether a transfer has made progress lately."""
        return self.refusal is None and now - self.progressed < limits.PAGE_WAIT


class View(MergedTable):
    """The merge of all sources' copies (rule 1).

    With `inherits`, a view without a date takes stale copies: it continues one that an earlier run
    of the agent has shown.
    """

    def __init__(self, key: ViewKey, epoch: int, terms: Terms, now: float) -> None:
        super().__init__(key, epoch, terms.news, terms.meter)
        self.inherits = False
        self.hidden_at: float | None = None
        self._terms = terms
        self.began = now
        self._failed_at = NEVER
        self._readings: dict[Source, Reading] = {}
        self._counted: dict[Source, bool] = {}  # at the last merge, and if it had a steady date
        self._oldest = NEVER  # of their dates
        self._stands_still = True
        self._gathers_until = inf
        self._touched: dict[SliceKey, None] | None = None  # since the last merge; None: all
        self._unmerged: list[SliceKey] = []  # of the first merge, while the view is withheld

    # ---- reading

    def condition(self, now: float) -> Condition:
        """Return what a query gets now."""
        age = now - self.date
        if self.hidden_at is None and age <= self._terms.hide_after and self.date > NEVER:
            return Condition.FRESH if age < self._terms.stale_after else Condition.STALE
        if (refusal := self.refusal(now)) is not None:
            return Condition.UNKNOWN if refusal is Refusal.UNKNOWN else Condition.LIMIT
        loading = self.date == NEVER and now - self.began < FIRST_WAIT
        return Condition.LOADING if loading else Condition.UNREACHABLE

    def refusal(self, now: float) -> Refusal | None:
        """Return why there is no view, if it does not fit or each answering source refuses it."""
        if self.failed(now):
            return Refusal.LIMIT
        reasons = set()
        for source, reading in self._readings.items():
            if source in self._terms.answering:
                if reading.refusal is None:
                    return None
                reasons.add(reading.refusal)
        return max(reasons, default=None)

    def failed(self, now: float) -> bool:
        """Return whether it was too large a short while ago; then it is not asked for."""
        return now - self._failed_at < QUARANTINE

    @property
    def in_transfer(self) -> bool:
        """True while pages arrive."""
        return any(reading.pages for reading in self._readings.values())

    def is_arriving(self, now: float) -> bool:
        """Return whether the view is new and its pages keep arriving, here or at a gateway."""
        return self.date == NEVER and any(it.is_arriving(now) for it in self._readings.values())

    def has(self, source: Source, cursor: Cursor) -> bool:
        """Return whether a source's copy is at this cursor, without pages of a further update."""
        reading = self._readings[source]
        return reading.cursor == cursor and reading.target is None

    def want(self, source: Source) -> Want:
        """Return what to ask of a source."""
        reading = self._readings[source]
        return Want(self.key, reading.cursor, reading.target, len(reading.pages))

    # ---- the sources

    def use(self, sources: Collection[Source]) -> None:
        """Have a copy of each of these sources, and of no other."""
        for source in [it for it in self._readings if it not in sources]:
            self.charge(-self._readings.pop(source).weight)
            self.drop_copies(source)
            self._touched = None
        for source in sources:
            if source not in self._readings:
                self._readings[source] = Reading()

    def refused(self, source: Source, reason: Refusal) -> None:
        """Note that a source does not serve the view. Its copy ages."""
        self._readings[source].refusal = reason

    def queued(self, source: Source, now: float) -> None:
        """Count it as progress if the snapshot of a remote source waits behind other views."""
        reading = self._readings[source]
        if reading.cursor is None and reading.refusal is None and not self.failed(now):
            reading.progressed = now
            self.wake()

    def told(self, source: Source, update: Update, sent: float, now: float) -> None:
        """Process an update that left its source at the time `sent`, or later (rule 2)."""
        reading = self._readings[source]
        reading.refusal = None
        if update.base not in (None, reading.cursor):
            return
        if self._stands_still:
            self._note_progress(source, update, now)
        whole = update.last and not update.page and reading.target is None
        changes = update.changes if whole else self._completed(reading, update)
        if changes is None:
            return
        date = NEVER if update.age is None else sent - update.age
        if update.base is None:
            self.drop_copies(source)
            reading.uncopied.clear()
            self._touched = None
        else:
            date = max(date, reading.date)
        if reading.uncopied or self._is_large_and_new():
            reading.uncopied += changes
        else:
            for change in changes:
                self._take(source, change)
        reading.cursor, reading.date = update.cursor, date
        reading.steady_date = NEVER if update.steady_age is None else sent - update.steady_age

    def _take(self, source: Source, change: Change) -> None:
        self.copy(source, change)
        if self._touched is not None:
            self._touched[change.name, change.node] = None

    def _note_progress(self, source: Source, update: Update, now: float) -> None:
        """A gateway passes on the arrival of pages as an empty delta that moves its cursor."""
        reading, over_wan = self._readings[source], bool(source[0])
        if self.date == NEVER:
            reading.steps += sum(len(it.steps) for it in update.changes)
        if not update.last and update.age is not None and update.age < self._terms.stale_after:
            reading.progressed = now
            if over_wan:
                self.wake()
        elif not over_wan and not update.changes and update.base not in (None, update.cursor):
            reading.progressed = now

    def _completed(self, reading: Reading, update: Update) -> Iterable[Change] | None:
        """Collect a page; return all changes of the update if it is the last."""
        # A Want does not say whether its pages are of a delta or of the snapshot with that target.
        mistaken = update.cursor == reading.target and update.base != reading.base
        if mistaken or (update.cursor != reading.target and not update.page):
            self._end_transfer(reading)
            reading.base, reading.target = update.base, update.cursor
        expected = reading.base, reading.target, len(reading.pages)
        if (update.base, update.cursor, update.page) != expected:
            return None
        reading.pages.append(update.changes)
        if update.last:
            return [change for page in self._end_transfer(reading) for change in page]
        steps = sum(1 + len(change.steps) for change in update.changes)
        weight = bytes_of(update.changes) + ENTRY_BYTES * (1 + steps)
        reading.weight += weight
        self.charge(weight)
        return None

    def _end_transfer(self, reading: Reading) -> list[tuple[Change, ...]]:
        pages = reading.pages
        self.charge(-reading.weight)
        reading.base, reading.target, reading.pages, reading.weight = None, None, [], 0
        return pages

    # ---- merging

    def rests(self, now: float) -> bool:
        """Return whether `refresh` has nothing to do: all is merged, and no source has aged out."""
        if self._stands_still or self.waiting or self._touched != {}:
            return False
        return now - self._oldest < self._terms.stale_after

    @property
    def has_backlog(self) -> bool:
        """True if `refresh` has left work for the next turn."""
        if self.date > NEVER:
            return False
        return self.is_withheld or any(it.uncopied for it in self._readings.values())

    def refresh(self, now: float) -> None:
        """Merge what has changed, and only then advance the dates. Changes go to `events`.

        Nobody reads a view without a date, so a large new one is copied and merged in parts.
        """
        if self.rests(now) and self._all_count_as_before():  # as after nearly all answers
            self._advance(self._readings.values())
        elif self.date > NEVER or self._copy_part():
            if fresh := self._counting(now):
                self._merge_touched(fresh, now)
            else:
                self._stand_still(now)

    def _stand_still(self, now: float) -> None:
        self._stands_still = True
        if self.is_withheld:
            self._touched = None
            self.release()
        too_old = self.date > NEVER and now - self.date > self._terms.hide_after
        if too_old and self.hidden_at is None:
            self._hide_all(now)

    def _merge_touched(self, fresh: dict[Source, float], now: float) -> None:
        counted = {source: at > NEVER for source, at in fresh.items()}
        other_sources = self._stands_still or counted != self._counted
        touched = self.slices if other_sources or self._touched is None else self._touched
        if self.hidden_at is not None:
            self.replace_causes(RETURNED)
        elif self.is_withheld or self._is_large_and_new():
            if not self._merge_part(fresh, counted, now):
                return
            touched = self._touched or {}
        for key in {**touched, **self.waiting}:
            if key in self.slices:
                self.merge(key, fresh, now)
        self._touched, self._counted = {}, counted
        self._stands_still, self.hidden_at = False, None
        self._advance(self._readings[source] for source in fresh)
        self.release()
        if other_sources:
            self.wake()

    def _is_large_and_new(self) -> bool:
        readings = self._readings.values()
        return self.date == NEVER and any(it.steps > limits.SLICE_ENTRIES for it in readings)

    def _copy_part(self) -> bool:
        """Copy changes for one turn; return whether none is left."""
        left = limits.SLICE_ENTRIES
        for source, reading in self._readings.items():
            while reading.uncopied:
                if left <= 0:
                    return False
                self._take(source, change := reading.uncopied.popleft())
                left -= 1 + len(change.steps)
        return True

    def _merge_part(
        self, fresh: dict[Source, float], counted: dict[Source, bool], now: float
    ) -> bool:
        """Merge slices for one turn; return whether none is left. Other sources begin it again."""
        if not self.is_withheld or self._touched is None or counted != self._counted:
            self.is_withheld, self._unmerged = True, list(reversed(self.slices))
            self._touched, self._counted = {}, counted
        left = limits.SLICE_ENTRIES
        while self._unmerged and left > 0:
            if (it := self.slices.get(key := self._unmerged.pop())) is not None:
                self.merge(key, fresh, now)
                left -= 1 + len(it.entries)
        return not self._unmerged

    def _all_count_as_before(self) -> bool:
        for source, reading in self._readings.items():
            if self._counted.get(source) != (reading.steady_date > NEVER):
                return False
        return True

    def _advance(self, counting: Iterable[Reading]) -> None:
        """Take the dates of the sources that count."""
        oldest = steady = inf
        for it in counting:
            self.date, oldest = max(self.date, it.date), min(oldest, it.date)
            if NEVER < it.steady_date < steady:
                steady = it.steady_date
        self._oldest, self.steady_date = oldest, NEVER if steady == inf else steady

    def _counting(self, now: float) -> dict[Source, float]:
        """Return the sources that count, with their steady dates; none if the view stands still."""
        fresh = self._fresh(now)
        if not fresh:
            self._gathers_until = inf
            return {}
        if self._stands_still and self._gathers(fresh, now):
            return {}
        return {source: self._readings[source].steady_date for source in self._in_step(fresh)}

    def _fresh(self, now: float) -> list[Source]:
        """Return the sources whose copies are recent enough to be shown."""
        fresh = self._younger_than(self._terms.stale_after, now)
        if not fresh and self.inherits and self.date == NEVER:
            fresh = self._younger_than(self._terms.hide_after, now)
        if self.hidden_at is None:
            return fresh
        # Without a steady date after the hiding, the view would be fresh, and empty by rule 5.
        return [source for source in fresh if self._readings[source].steady_date > self.hidden_at]

    def _younger_than(self, age: float, now: float) -> list[Source]:
        return [source for source, reading in self._readings.items() if now - reading.date < age]

    def _in_step(self, fresh: list[Source]) -> list[Source]:
        """Correct the fresh sources by their distance from the newest one."""
        readings = self._readings
        near = max(readings[source].date for source in fresh) - self._terms.stale_after / 2
        if self.date == NEVER:  # a new view remembers no end, so a source far behind must not count
            return [source for source in fresh if readings[source].date > near]
        if self._stands_still:
            return fresh
        # Sources that fall silent together end together: the last may be the worst.
        return fresh + [it for it in self._counted if it in readings and readings[it].date > near]

    def _gathers(self, fresh: list[Source], now: float) -> bool:
        """Return whether to wait for further sources: the first to answer may be the worst."""
        first = self.date == NEVER
        awaited = self._terms.answering if first else self._counted
        patience = limits.GATHER_FIRST if first else limits.GATHER_AGAIN
        self._gathers_until = min(self._gathers_until, now + patience)
        if not first and self.hidden_at is None:  # a longer wait would hide the whole view
            self._gathers_until = min(self._gathers_until, self.date + self._terms.hide_after)
        if first and now < self._gathers_until + limits.WATCH_WAIT_MAX:
            # A gateway that has lost its mesh has the least to send, so it finishes first.
            most = max(self._readings[source].steps for source in fresh)
            if any(it.steps > most and it.is_arriving(now) for it in self._readings.values()):
                return True
        return now < self._gathers_until and any(
            source in awaited and source not in fresh and reading.refusal is None
            for source, reading in self._readings.items()
        )

    def _hide_all(self, now: float) -> None:
        self.hidden_at = now
        for key, it in self.slices.items():
            if it.entries:
                self.hide(key, now, UNREACHABLE)

    def fail(self, now: float) -> None:
        """Give up a view that does not fit, and free its memory. It is tried again later."""
        sources = list(self._readings)
        self.use(())
        self._hide_all(now)
        for key in list(self.slices):
            self.drop(key)
        self.withdraw_pages()
        self.release()
        self.use(sources)
        self._failed_at, self._stands_still = now, True
        self.wake()
