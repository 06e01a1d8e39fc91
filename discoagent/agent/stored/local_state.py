"""The options of checks that stay on this host, such as headers: stored, but in no entry."""

from collections.abc import Iterable, Sequence

import msgpack

from discoagent.core.entry import Key
from discoagent.model.check import Json

Private = tuple[Json, ...]
"""One map for each check of an instance, in their order. Empty if no check has such options."""


class PrivateOptions:
    """The private options of this node's instances."""

    def __init__(self) -> None:
        self._options: dict[Key, Private] = {}
        self.changed: set[Key] = set()  # since they were last persisted

    def among(self, keys: Iterable[Key]) -> list[Key]:
        """Return the keys of those instances that have private options."""
        return [key for key in keys if key in self._options] if self._options else []

    def get(self, key: Key) -> Private:
        """Return those of an instance."""
        return self._options.get(key, ())

    def set(self, key: Key, options: Private) -> None:
        """Replace those of an instance."""
        if options != self.get(key):
            self.changed.add(key)
            self.drop(key)
            if options:
                self._options[key] = options

    def restore(self, key: Key, stored: Sequence[Json] | None) -> None:
        """Take those that are stored for an instance."""
        if stored:  # the ledger returns its arrays as tuples, which differ from lists
            self._options[key] = tuple(msgpack.unpackb(msgpack.packb(stored)))

    def drop(self, key: Key) -> None:
        """Drop those of an instance that has ended."""
        self._options.pop(key, None)
