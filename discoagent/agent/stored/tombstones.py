"""Tombstones: the latest entries that were ended or replaced, perhaps unknown to their client.

That client registers its entry again after a restart of the agent, which must refuse it.
Tombstones are stored, but never replicated. Each is a name.
"""

from collections.abc import Iterator
from itertools import chain

from discoagent.agent.stored.interim import ref_of
from discoagent.core.entry import Entry, Key
from discoagent.core.limits import OWNER_IDENTITY_BYTES

TOMBSTONES_MAX = 1_024  # of instances, and as many of metas
_META = "meta "  # the name of a service has no space


def deregistered(key: Key, ref: tuple[int, int]) -> str:
    """Return the tombstone of an instance that has ended."""
    return f"{key[1]}/{key[2]} {ref[0]}.{ref[1]}"


def replaced(key: Key, ref: tuple[int, int], owner: bytes) -> str:
    """Return the tombstone for the former owner of an instance: the new one has the same ref."""
    return f"{deregistered(key, ref)} {owner[:OWNER_IDENTITY_BYTES].hex()}"


def untracked(key: Key) -> str:
    """Return the tombstone of a meta. It has no ref, because the client may know an earlier one."""
    return f"{_META}{key[1]}/{key[2]}"


def tombstones_of(entry: Entry) -> tuple[str, ...]:
    """Return the tombstones that would say that this registration has ended."""
    key, ref = entry.key, ref_of(entry)
    return untracked(key), deregistered(key, ref), replaced(key, ref, entry.owner)


class Tombstones:
    """Those of metas and of instances are limited separately: metas end far more often."""

    def __init__(self) -> None:
        self._instances: dict[str, None] = {}  # oldest first
        self._metas: dict[str, None] = {}
        self.changed: list[str] = []  # added or dropped since they were last persisted

    def __contains__(self, name: str) -> bool:
        return name in self._table(name)

    def __iter__(self) -> Iterator[str]:
        return chain(self._instances, self._metas)

    def __len__(self) -> int:
        return len(self._instances) + len(self._metas)

    def restore(self, name: str) -> None:
        """Take a tombstone from the store."""
        self._table(name)[name] = None

    def add(self, name: str) -> None:
        """Add a tombstone, and drop the oldest one of too many."""
        table = self._table(name)
        table[name] = None
        self.changed.append(name)
        if len(table) > TOMBSTONES_MAX:
            self.discard(next(iter(table)))

    def discard(self, name: str) -> None:
        """Drop a tombstone, if it is there."""
        if name in self:
            del self._table(name)[name]
            self.changed.append(name)

    def _table(self, name: str) -> dict[str, None]:
        return self._metas if name.startswith(_META) else self._instances
