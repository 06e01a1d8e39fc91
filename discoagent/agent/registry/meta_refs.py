"""Finds a meta of this node by its current ref, which is seldom its id."""

import msgpack

from discoagent.agent.registry.entries import Entries
from discoagent.agent.stored.interim import ref_of
from discoagent.core.entry import Entry, Kind
from discoagent.model.instance import body_of

Ref = tuple[int, int]

SCANNED_METAS_MAX = 100  # a larger topic is indexed at its first lookup


class MetaRefs:
    """An index that is empty until a client names a meta of a large topic by its ref.

    It does not follow removals, so it is dropped when it has doubled.
    """

    def __init__(self, entries: Entries) -> None:
        self._entries = entries
        self._ids: dict[tuple[str, Ref], str] = {}
        self._room = 0

    def find(self, topic: str, ref: Ref) -> Entry | None:
        """Return the meta with this ref, or None."""
        if (name := self._ids.get((topic, ref))) is not None:
            entry = self._entries.get((Kind.PRESENCE, topic, name))
            if entry is not None and ref_of(entry) == ref:
                return entry
        packed = msgpack.packb(ref)
        metas = self._entries.group((Kind.PRESENCE, topic))
        found = next((it for it in metas if packed in body_of(it) and ref_of(it) == ref), None)
        if found is not None and len(metas) > SCANNED_METAS_MAX:
            known = len(self._ids)
            self._ids.update(((topic, ref_of(it)), it.id) for it in metas)
            self._room += len(self._ids) - known
        return found

    def add(self, topic: str, ref: Ref, name: str) -> None:
        """Note the new ref of a meta."""
        if self._room:
            self._room -= 1
            self._ids[topic, ref] = name
        else:
            self._ids.clear()
