"""The rows that a watch has shown, by node and by service, in little memory. Pure."""

from collections.abc import Iterator, Mapping
from functools import lru_cache

from discoagent.model.rows import (
    BODY,
    DATACENTER,
    ID,
    NAME,
    NODE,
    OVERLAY,
    OWNER,
    REASON,
    REMOTE_NODE,
    Row,
    is_meta,
)

RowKey = tuple[str, ...]
"""`NAME`, `ID` and `NODE`, at the same positions as in a row. That of a meta also has a mark."""

_NONE: Mapping[RowKey, Row] = frozendict()


def key_of(row: Row) -> RowKey:
    """Return the key of a row."""
    key = (row[NAME], row[ID], row[NODE])
    return (*key, "meta") if is_meta(row) else key


@lru_cache(maxsize=4096)
def _shared(value: str | bytes | None) -> str | bytes | None:
    """Return an equal value that other rows hold already. `sys.intern` may never free a name."""
    return value


class Rows:
    """Packed rows. Each method but iteration touches only the rows that it is asked for."""

    def __init__(self) -> None:
        self.services: dict[str, dict[RowKey, Row]] = {}
        """The rows by service or topic, of which none is empty."""
        self._nodes: dict[str, dict[RowKey, Row]] = {}

    def __bool__(self) -> bool:
        return bool(self._nodes)

    def __iter__(self) -> Iterator[RowKey]:
        return (key for rows in self._nodes.values() for key in rows)

    def __getitem__(self, key: RowKey) -> Row:
        return self._nodes[key[NODE]][key]

    def get(self, key: RowKey) -> Row | None:
        """Return a row, or None."""
        return self._nodes.get(key[NODE], _NONE).get(key)

    def of_node(self, node: str) -> Mapping[RowKey, Row]:
        """Return the rows of a node."""
        return self._nodes.get(node, _NONE)

    def put(self, row: Row) -> Row:
        """Add or replace a row; return it as it is kept."""
        rest = row[BODY:]
        if len(row) > DATACENTER:
            rest = (row[BODY], row[REASON], *map(_shared, row[DATACENTER : REMOTE_NODE + 1]))
        name, node, owner = _shared(row[NAME]), _shared(row[NODE]), _shared(row[OWNER])
        kept: Row = (name, row[ID], node, row[OVERLAY], owner, *rest)
        key = key_of(kept)
        self.services.setdefault(key[NAME], {})[key] = kept
        self._nodes.setdefault(key[NODE], {})[key] = kept
        return kept

    def pop(self, key: RowKey) -> Row | None:
        """Remove a row; return it, or None."""
        row = self.get(key)
        if row is not None:
            for index, name in ((self.services, key[NAME]), (self._nodes, key[NODE])):
                del index[name][key]
                if not index[name]:
                    del index[name]
        return row

    def clear(self, node: str | None = None) -> None:
        """Remove the rows of a node, or all."""
        for key in list(self if node is None else self.of_node(node)):
            self.pop(key)
