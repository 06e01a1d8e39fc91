"""The bounded tables of lookups. Pure.

Services and unknown names have a table each, so no flood of names can displace a service. A count
is never dropped: without a row of its own it is added to an overflow row.
"""

from collections import OrderedDict
from dataclasses import dataclass
from typing import NamedTuple

from discoagent.model.lookups import Via

Origin = str | int
"""A systemd unit, a container, a uid, or an empty text if the caller is not known."""


class Key(NamedTuple):
    """The identity of a row."""

    service: str
    via: Via
    origin: Origin


@dataclass(slots=True)
class Tally:
    """The numbers of answers with and without a usable instance, and the time of the last one."""

    found: int = 0
    found_none: int = 0
    last_ms: int = 0

    def add(self, found: int, found_none: int, at_ms: int) -> None:
        """Add the counts of some lookups, of which the last was at this time."""
        self.found += found
        self.found_none += found_none
        if found or found_none:
            self.last_ms = max(self.last_ms, at_ms)


class Table:
    """At most `size` rows, and a row named `overflow` for each interface.

    A full table replaces a row only after `idle_ms` without a lookup. Otherwise more callers than
    rows would displace each other before any is read.
    """

    def __init__(self, size: int, idle_ms: int, overflow: str) -> None:
        self._size, self._idle_ms, self._overflow = size, idle_ms, overflow
        self.rows: OrderedDict[Key, Tally] = OrderedDict()  # the least recent first
        self.overflow_rows: dict[Key, Tally] = {}

    def tally(self, key: Key, now_ms: int) -> Tally:
        """Return the tally to which the next lookup with this key is added."""
        if (tally := self.rows.get(key)) is not None:
            self.rows.move_to_end(key)
            return tally
        if len(self.rows) >= self._size:
            oldest, idle = next(iter(self.rows.items()))
            if now_ms - idle.last_ms < self._idle_ms:
                return self.overflow_tally(key.via)
            del self.rows[oldest]
            self.overflow_tally(oldest.via).add(idle.found, idle.found_none, idle.last_ms)
        tally = self.rows[key] = Tally()
        return tally

    def overflow_key(self, via: Via) -> Key:
        """Return the key of the overflow row of an interface."""
        return Key(self._overflow, via, "")

    def overflow_tally(self, via: Via) -> Tally:
        """Return the tally of the overflow row of an interface."""
        return self.overflow_rows.setdefault(self.overflow_key(via), Tally())
