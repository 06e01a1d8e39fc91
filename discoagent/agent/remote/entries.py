"""The entries of remote views, in the form in which queries read those of the replica."""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import islice

from discoagent.agent.local_api.operations import ListCall
from discoagent.agent.local_api.queries import EntryQueries, Scope
from discoagent.agent.local_api.rows import RowFormat
from discoagent.core.effects import NodeState
from discoagent.core.entry import Entry, Kind
from discoagent.core.index import PART_ENTRIES, Place, Shown, in_order
from discoagent.datacenters.view import View
from discoagent.model.rows import Row


class ViewEntries:
    """A `Visible`. Its views are those of a request: they have its names in each spelling."""

    def __init__(self, views: Sequence[View], *, stale: bool) -> None:
        """The usable instances of stale views are `suspect`."""
        self._views = views
        self._overlay = NodeState.SUSPECT if stale else None

    def overlay(self, node: str) -> NodeState | None:
        """Return the state that instances show in place of a usable one."""
        return self._overlay

    def spread(
        self, kind: Kind, names: Collection[str] = (), node: str | None = None
    ) -> Iterator[list[Place]]:
        """Yield the places of the present entries in order, in parts."""
        views = [view for view in self._views if view.key.kind is kind]
        names = frozenset(names)
        if sum(view.size for view in views) > PART_ENTRIES:
            return in_order(self.parts(kind, node), names)
        places = [
            (name, entry_id, holder, entry)
            for view in views
            for (name, holder), it in view.slices.items()
            if node in (None, holder) and (not names or name in names)
            for entry_id, entry in it.entries.items()
        ]
        places.sort()
        return iter((places,))

    def parts(self, kind: Kind, node: str | None = None) -> Iterator[tuple[str, list[Entry]]]:
        """Yield (node, some of its entries) for all that are there now, unsorted."""
        held: dict[str, list[Entry]] = {}
        for _, holder, entries in self._slices(kind, None, node):
            held.setdefault(holder, []).extend(entries.values())
        return (
            (holder, entries[at : at + PART_ENTRIES])
            for holder, entries in held.items()
            for at in range(0, len(entries), PART_ENTRIES)
        )

    def find(
        self, kind: Kind, instance: str, name: str | None = None, node: str | None = None
    ) -> list[Shown]:
        """Return the entries with this id."""
        slices = self._slices(kind, name, node)
        return [Shown(at, it[instance], self._overlay) for _, at, it in slices if instance in it]

    def some(self, kind: Kind, name: str, node: str | None, number: int) -> list[Shown]:
        """Return up to this many entries of a name."""
        slices = self._slices(kind, name, node)
        found = (Shown(at, entry, self._overlay) for _, at, it in slices for entry in it.values())
        return list(islice(found, number))

    def _slices(
        self, kind: Kind, name: str | None, node: str | None
    ) -> Iterator[tuple[str, str, dict[str, Entry]]]:
        return (
            (*key, it.entries)
            for view in self._views
            if view.key.kind is kind
            for key, it in view.slices.items()
            if name in (None, key[0]) and node in (None, key[1])
        )


class ViewQueries(EntryQueries):
    """The queries of the views of a request. With `any_case` all that these have is meant."""

    def __init__(
        self, entries: ViewEntries, rows: RowFormat, reason: Callable[[str, str], str]
    ) -> None:
        super().__init__(entries, rows, "", reason)

    def spread(self, call: ListCall) -> Iterator[list[Row]]:
        """Yield the rows for `list`."""
        return super().spread(call._replace(services=()) if call.any_case else call)

    def shown(self, scope: Scope, node: str | None = None) -> Iterable[Shown | None]:
        """Return the present entries for a watch."""
        every = scope.any_case and scope.services
        return super().shown(scope._replace(services=frozenset()) if every else scope, node)
