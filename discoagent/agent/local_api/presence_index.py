"""Looks up one key of a topic, and counts a topic, without reading all its metas each time.

A large topic gets an index at the first such query. The index follows the events, so it works only
in the own datacenter of a ready agent: otherwise entries arrive without events.
"""

from collections.abc import Iterable, Iterator

from discoagent.agent.driver import Driver
from discoagent.agent.local_api.rows import RowFormat
from discoagent.core.effects import EntryEvent
from discoagent.core.entry import Entry, Kind
from discoagent.core.index import PART_ENTRIES
from discoagent.model.instance import body_of
from discoagent.model.presence import packed_key
from discoagent.model.rows import Row

INDEXED_METAS_MIN = 200  # a smaller topic is read for each query
IDLE_SECONDS = 60.0  # an index is dropped after so long without a query

MetaName = str  # "ID NODE", which sorts as a list does
Snapshot = Iterator[list[tuple[str, Entry]]]  # slices of (node, meta)


class TopicIndex:
    """The metas of one topic by key. It is complete once `build` is exhausted."""

    def __init__(self, snapshot: Snapshot) -> None:
        # No container for each meta: so many would trigger a long garbage collection.
        self.keys: dict[bytes, MetaName | set[MetaName]] = {}
        self.entries: dict[MetaName, Entry] = {}
        self.used_at = 0.0
        self._snapshot = snapshot
        self._changed: set[MetaName] | None = set()  # since the snapshot; None once built

    def build(self) -> Iterator[None]:
        """Read the rest of the snapshot, yielding after each slice. Callers share the work."""
        for metas in self._snapshot:
            changed = self._changed or ()
            for node, entry in metas:
                if (name := f"{entry.id} {node}") not in changed:
                    self._add(name, entry)
            yield
        self._changed = None

    def apply(self, name: MetaName, before: Entry | None, after: Entry | None) -> None:
        """Apply a change that came after the snapshot."""
        if self._changed is not None:
            self._changed.add(name)
        if before is not None and self.entries.pop(name, None) is not None:
            names = self.keys[key := packed_key(body_of(before))]
            if isinstance(names, set) and len(names) > 1:
                names.remove(name)
            else:
                del self.keys[key]
        if after is not None:
            self._add(name, after)

    def metas(self, key: bytes) -> dict[MetaName, Entry]:
        """Return the metas of one key."""
        names = self.keys.get(key, ())
        return {it: self.entries[it] for it in ((names,) if isinstance(names, str) else names)}

    def _add(self, name: MetaName, entry: Entry) -> None:
        self.entries[name] = entry
        names = self.keys.setdefault(key := packed_key(body_of(entry)), name)
        if isinstance(names, set):
            names.add(name)
        elif names != name:
            self.keys[key] = {names, name}


class PresenceIndex:
    """The indexes in use. As in `EntryQueries`, an empty part lets other requests have a turn."""

    def __init__(self, driver: Driver, rows: RowFormat) -> None:
        self._driver = driver
        self._replica = driver.replica
        self._rows = rows
        self._topics: dict[str, TopicIndex] = {}
        driver.publish_to(self._apply)

    def metas(self, topic: str, key: str) -> Iterator[list[Row]]:
        """Yield the rows of one key's metas in parts."""
        index = self._index(topic)
        for _ in index.build():
            yield []
        metas = index.metas(key.encode())
        names = sorted(metas)
        for start in range(0, len(names), PART_ENTRIES):
            part = names[start : start + PART_ENTRIES]
            yield [self._rows.of(it.rpartition(" ")[2], metas[it]) for it in part]

    def topics(self, only: Iterable[str]) -> Iterator[list[tuple[str, int, int]]]:
        """Yield (topic, keys, metas) of the named topics that have metas, in the last part."""
        counts = []
        for topic in sorted(only):
            index = self._index(topic)
            for _ in index.build():
                yield []
            if index.keys:
                counts.append((topic, len(index.keys), len(index.entries)))
        yield counts

    def drop_idle(self) -> None:
        """Drop the indexes that no query has used lately."""
        oldest = self._driver.now() - IDLE_SECONDS
        self._topics = {topic: it for topic, it in self._topics.items() if it.used_at > oldest}

    def _index(self, topic: str) -> TopicIndex:
        index = self._topics.get(topic)
        if index is None:
            sample = self._replica.some(Kind.PRESENCE, topic, None, PART_ENTRIES)
            metas = [(it.node, it.entry) for it in sample]
            index = TopicIndex(iter([metas]) if len(sample) < PART_ENTRIES else self._scan(topic))
            if len(sample) >= INDEXED_METAS_MIN:
                self._topics[topic] = index
        index.used_at = self._driver.now()
        return index

    def _scan(self, topic: str) -> Snapshot:
        return (
            [(node, it) for it in entries if it.name == topic]
            for node, entries in self._replica.parts(Kind.PRESENCE)
        )

    def _apply(self, events: list[EntryEvent]) -> None:
        if not self._topics:
            return
        for event in events:
            entry = event.entry or event.before
            if entry and entry.kind is Kind.PRESENCE and (index := self._topics.get(entry.name)):
                index.apply(f"{entry.id} {event.node}", event.before, event.entry)
