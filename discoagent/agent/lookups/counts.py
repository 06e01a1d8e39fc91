"""Assigns lookups and followers to the rows of services and of unknown names. Pure."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from discoagent.agent.lookups.table import Key, Origin, Table, Tally
from discoagent.model.lookups import OTHERS, UNKNOWN

ROWS_MAX = 10_000
IDLE_MS = 3_600_000  # Prometheus has read a row long before it may be replaced
UNKNOWN_ROWS_MAX = 100
UNKNOWN_IDLE_MS = 60_000


class Usage(NamedTuple):
    """A row of a report."""

    key: Key
    tally: Tally
    following: int
    is_unknown: bool


class Counts:
    """The lookups of one agent."""

    def __init__(self, service_named: Callable[[str], str | None]) -> None:
        """`service_named` returns the present or former service that a name stands for, if any."""
        self._service_named = service_named
        self._services = Table(ROWS_MAX, IDLE_MS, OTHERS)
        self._unknown = Table(UNKNOWN_ROWS_MAX, UNKNOWN_IDLE_MS, UNKNOWN)
        self._unknown_totals: dict[Key, Tally] = {}  # they never fall, although rows are moved

    @property
    def has_unknown_names(self) -> bool:
        """True if a row has a name that no service was known to have."""
        return bool(self._unknown.rows)

    def origins(self) -> set[Origin]:
        """Return the callers that have a row."""
        return {it.origin for it in (*self._services.rows, *self._unknown.rows)}

    def add(self, key: Key, found: int, found_none: int, now_ms: int) -> None:
        """Count lookups. A name for which one has found an instance is that of a service."""
        if key.service != UNKNOWN and (row := self._of_service(key) or (found and key)):
            self._services.tally(row, now_ms).add(found, found_none, now_ms)
            return
        unknown = self._unknown
        is_named = key.service != UNKNOWN
        tally = unknown.tally(key, now_ms) if is_named else unknown.overflow_tally(key.via)
        total = self._unknown_totals.setdefault(unknown.overflow_key(key.via), Tally())
        for each in (tally, total):
            each.add(found, found_none, now_ms)

    def move_known_names(self, now_ms: int) -> None:
        """Move the rows of names that have turned out to be services."""
        for key, it in list(self._unknown.rows.items()):
            if (row := self._of_service(key)) is not None:
                del self._unknown.rows[key]
                self._services.tally(row, now_ms).add(it.found, it.found_none, it.last_ms)

    def report(
        self, followers: Iterable[tuple[Key, int] | None], *, names_unknown: bool
    ) -> Iterator[Usage | None]:
        """Yield each row with its followers. In both streams, None is a chance for a pause."""
        following = Counter[Key]()
        room = ROWS_MAX  # for followers without a row
        for each in followers:
            if each is not None:
                key = self._shown_key(each[0], names_unknown=names_unknown)
                if key not in following and key.service != UNKNOWN and not self._has_row(key):
                    room -= 1
                    key = key if room >= 0 else self._services.overflow_key(key.via)
                following[key] += each[1]
            yield None
        services, unknown = self._services, self._unknown
        tables = [services.rows, services.overflow_rows]
        tables += [unknown.rows, unknown.overflow_rows] if names_unknown else [self._unknown_totals]
        for table in tables:
            is_unknown = table is not services.rows and table is not services.overflow_rows
            for key in list(table):
                if (tally := table.get(key)) is not None:  # a pause may have removed it
                    yield Usage(key, tally, following.pop(key, 0), is_unknown)
        for key, number in following.items():
            yield Usage(key, Tally(), number, key.service == UNKNOWN)

    def _has_row(self, key: Key) -> bool:
        return key in self._services.rows or key in self._unknown.rows

    def _of_service(self, key: Key) -> Key | None:
        """Return the key in the spelling of its service; None if the name is unknown."""
        if key in self._services.rows:
            return key
        service = self._service_named(key.service)
        return None if service is None else key._replace(service=service)

    def _shown_key(self, key: Key, *, names_unknown: bool) -> Key:
        if (row := self._of_service(key)) is not None:
            return row
        is_named = names_unknown and key in self._unknown.rows
        return key if is_named else self._unknown.overflow_key(key.via)
