"""Entries in the format of the local API: rows."""

from collections.abc import Callable, Iterable

from discoagent.core.entry import Entry, Kind
from discoagent.core.index import Place
from discoagent.model.rows import PRESENCE, Row


class RowFormat:
    """Makes the rows of one datacenter's entries, without overlays."""

    def __init__(
        self,
        datacenter: str | None = None,
        host: Callable[[str, Entry], bytes | None] | None = None,
    ) -> None:
        """`host` returns the packed address and labels of the node that has a remote entry."""
        self.datacenter = datacenter
        self._host = host

    def of(self, node: str, entry: Entry) -> Row:
        """Return the row of an entry."""
        row = (entry.name, entry.id, node, "", entry.owner, entry.body)
        mark = None if entry.kind is Kind.SERVICE else PRESENCE
        if self._host is not None:
            return (*row, mark, self.datacenter, self._host(node, entry))
        if self.datacenter is not None:
            return (*row, mark, self.datacenter)
        return row if mark is None else (*row, mark)

    def of_instances(self, places: Iterable[Place]) -> list[Row]:
        """Return what `of` returns for each of many instances, in half the time."""
        dc, host = self.datacenter, self._host
        if host is not None:
            return [
                (a, b, c, "", it.owner, it.body, None, dc, host(c, it)) for a, b, c, it in places
            ]
        if dc is not None:
            return [(a, b, c, "", it.owner, it.body, None, dc) for a, b, c, it in places]
        return [(a, b, c, "", it.owner, it.body) for a, b, c, it in places]


PLAIN = RowFormat()
"""The rows of an agent without a `datacenter`."""
