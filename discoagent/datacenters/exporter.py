"""The exporter: the views of a gateway's own mesh that other datacenters ask for."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from fnmatch import translate
from itertools import islice

from discoagent.core.digest import hashed
from discoagent.core.effects import EntryEvent
from discoagent.core.entry import UNKNOWN, Cause, CauseWord, Entry, Kind
from discoagent.core.peer import NEVER
from discoagent.core.replica import Replica
from discoagent.datacenters import limits
from discoagent.datacenters.messages import Refusal, SliceKey, State, ViewKey
from discoagent.datacenters.shelf import Shelf
from discoagent.datacenters.steadiness import Standing, Steadiness
from discoagent.datacenters.table import Slice, Table

Export = Table[Slice]
UNEXPORTED = Cause(CauseWord.UNEXPORTED, b"", 0)
NAMES_AT_ONCE = 16
CLOCK_HOLD = 5.0  # seconds between two updates of a node's slices that have only a new clock


class Exporter:
    """Follows the replica's events. `digest` is a hash of the patterns."""

    def __init__(
        self, replica: Replica, datacenter: str, epochs: Iterator[int], now: float
    ) -> None:
        """Export nothing until `export` is called."""
        self.news: set[ViewKey] = set()
        self.digest = 0
        most = limits.GATEWAY_VIEWS_MAX
        self.shelf = Shelf(
            self._make, self._ended, most=most, most_each=most, linger=limits.GATEWAY_LINGER
        )
        self._replica = replica
        self._datacenter = datacenter
        self._epochs = epochs
        self._steadiness = Steadiness(replica, now)
        self._matches: dict[Kind, Callable[[str], object]] = {}
        self._filled: dict[str, dict[tuple[Export, SliceKey], None]] = {}  # slices with entries
        self._described: dict[str, Standing | None] = {}  # of their nodes, as all slices have it
        self._held_until: dict[str, float] = {}  # of nodes whose clock was updated lately
        self._old_clocks: dict[tuple[Export, SliceKey], None] = {}  # slices that await a new one
        self.unfilled: dict[Export, list[str]] = {}  # the names that new tables still lack
        self._spellings: dict[str, set[str]] = {}  # of services, other than in lower case
        for name in replica.names(Kind.SERVICE):
            self._spelt(name, present=True)

    def export(self, patterns: Mapping[Kind, Iterable[str]], now: float) -> None:
        """Export the services and topics that match these patterns from now on, and no others."""
        texts = {kind: "|".join(map(translate, sorted(set(it)))) for kind, it in patterns.items()}
        plain = repr([(kind.name, sorted(set(it))) for kind, it in sorted(patterns.items())])
        digest = int.from_bytes(hashed(plain.encode(), 6), "big")
        if digest == self.digest:
            return
        self.digest = digest
        self._matches = {kind: re.compile(text).match for kind, text in texts.items() if text}
        for table in self.shelf:
            for key in [key for key in table.slices if not self._exports(table.key.kind, key[0])]:
                self._unexport(table, key)
            if table in self.unfilled:  # its names may have some slices already
                self.unfilled[table] = self._names(table.key)[::-1]
            else:
                known = {name for name, _ in table.slices}
                self._fill(table, [it for it in self._names(table.key) if it not in known], now)

    def refusal(self, key: ViewKey) -> Refusal | None:
        """Return why a view is not served. What is not exported is served as empty."""
        return None if key == ViewKey.of(self._datacenter, key.kind, key.name) else Refusal.UNKNOWN

    def follow(self, events: Iterable[EntryEvent], now: float) -> None:
        """Process all events of one call of the replica."""
        tables = self.shelf.tables
        changed: dict[tuple[Export, SliceKey], None] = {}
        for _, node, entry, before, cause, _ in events:
            about = entry or before
            assert about is not None
            if about.kind is Kind.SERVICE:
                self._spelt(about.name, present=entry is not None)
            if not tables or not self._exports(about.kind, about.name):
                continue
            for name in (about.name, ""):
                if table := tables.get(ViewKey.of(self._datacenter, about.kind, name)):
                    changed[table, _put(table, node, about, entry, cause)] = None
        self._describe(changed, now)

    def tick(self, now: float, *, ready: bool) -> None:
        """Update the positions and states of all slices, and only then the dates."""
        steadiness = self._steadiness
        steadiness.tick(now, ready=ready)
        self._held_until = {node: at for node, at in self._held_until.items() if at > now}
        for node, slices in list(self._filled.items()):
            standing = steadiness.of(node)
            if self._differs_by_clock_at_most(node, standing):
                if standing == self._described[node] or node in self._held_until:
                    continue
                self._held_until[node] = now + CLOCK_HOLD
                self._old_clocks.update(slices)
            else:
                self._describe(list(slices), now)
            self._described[node] = standing
        self._describe(list(islice(self._old_clocks, limits.TICK_CLOCKS)), now)
        for table in self.shelf:
            resumes = steadiness.date - table.date > limits.ASK_AGAIN
            if resumes or (table.steady_date == NEVER != steadiness.steady_date):
                table.wake()
            table.date, table.steady_date = steadiness.date, steadiness.steady_date

    def work(self, now: float) -> None:
        """Go on filling the oldest of the `unfilled` tables."""
        if self.unfilled:
            self._fill_part(next(iter(self.unfilled)), now)

    def _differs_by_clock_at_most(self, node: str, standing: Standing | None) -> bool:
        """Return whether all slices of a node have this incarnation, state and host."""
        before = self._described.get(node)
        if before is None or standing is None:
            return node in self._described and before is standing
        return (before.position[0], *before[1:]) == (standing.position[0], *standing[1:])

    def _spelt(self, service: str, *, present: bool) -> None:
        """Note that a service has an instance, or has lost one."""
        folded = service.lower()
        if folded == service:
            return
        spellings = self._spellings.setdefault(folded, set())
        spellings.add(service)
        if not present and not self._replica.some(Kind.SERVICE, service, None, 1):
            spellings.remove(service)
        if not spellings:
            del self._spellings[folded]

    def _exports(self, kind: Kind, name: str) -> bool:
        return kind in self._matches and bool(self._matches[kind](name))

    def _make(self, key: ViewKey, now: float) -> Export:
        table: Export = Table(key, next(self._epochs), self.news)
        table.date, table.steady_date = self._steadiness.date, self._steadiness.steady_date
        self.unfilled[table] = self._names(key)[::-1]
        self._fill_part(table, now)
        return table

    def _names(self, key: ViewKey) -> list[str]:
        """Return the exported names that belong to a view."""
        others = self._spellings.get(key.name, ()) if key.kind is Kind.SERVICE else ()
        names = [key.name, *others] if key.name else self._replica.names(key.kind)
        return [it for it in names if self._exports(key.kind, it)]

    def _fill_part(self, table: Export, now: float) -> None:
        """Add names for one turn. Events may change any name meanwhile: the replica has them."""
        names, enough = self.unfilled[table], table.size + limits.SLICE_ENTRIES
        while names and table.size < enough:
            self._fill(table, [names.pop() for _ in range(min(NAMES_AT_ONCE, len(names)))], now)
        if names:
            table.is_withheld = True
        else:
            del self.unfilled[table]
            table.release()

    def _fill(self, table: Export, names: list[str], now: float) -> None:
        kind = table.key.kind
        places = self._replica.places(kind, names) if names else ()
        added = {(table, _put(table, node, it, it, UNKNOWN)): None for _, _, node, it in places}
        self._describe(added, now)

    def _describe(self, slices: Iterable[tuple[Export, SliceKey]], now: float) -> None:
        for table, key in slices:
            it, node = table.slices[key], key[1]
            self._old_clocks.pop((table, key), None)
            standing = self._steadiness.of(node)
            if node not in self._filled:  # its first slice, which the next tick need not repeat
                self._described[node] = standing
            elif not self._differs_by_clock_at_most(node, standing):
                self._described.pop(node, None)  # so the next tick makes its slices agree
            standing = standing or Standing(it.position, State.GONE, b"")
            if it.entries:
                self._filled.setdefault(node, {})[table, key] = None
            else:
                self._emptied(table, key)
                standing = standing._replace(state=min(standing.state, State.DOUBTFUL))
            table.describe(key, *standing, now)

    def _emptied(self, table: Export, key: SliceKey) -> None:
        self._old_clocks.pop((table, key), None)
        filled = self._filled.get(key[1], {})
        filled.pop((table, key), None)
        if not filled:
            self._filled.pop(key[1], None)
            self._described.pop(key[1], None)

    def _unexport(self, table: Export, key: SliceKey) -> None:
        for entry_id in list(table.slices[key].entries):
            table.put(key, entry_id, None, UNEXPORTED)
        table.drop(key)
        table.withdraw_pages()
        self._emptied(table, key)

    def _ended(self, table: Export) -> None:
        self.unfilled.pop(table, None)
        for key in table.slices:
            self._emptied(table, key)


def _put(table: Export, node: str, about: Entry, entry: Entry | None, cause: Cause) -> SliceKey:
    key = about.name, node
    if key not in table.slices:
        table.slices[key] = Slice()
    table.put(key, about.id, entry, cause)
    return key
