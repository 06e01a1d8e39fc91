"""An index of logged events, so that a watch that resumes reads only those of its scope. Pure."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from heapq import merge
from typing import NamedTuple

from discoagent.agent.local_api.queries import Group, Scope
from discoagent.store.rows import LoggedEvent, Position


class LogIndex:
    """The events of one incarnation after the number `after` and up to `upto`."""

    def __init__(self, number: int, *, metas: bool) -> None:
        """Begin without events, at this number. `metas`: none of their events may be missing."""
        self.metas = metas
        self.after = self.upto = number
        self.lacking = -1  # the log is known not to reach back to this number
        self._events: dict[int, LoggedEvent] = {}
        self._by_group: dict[Group, list[int]] = {}
        self._by_node: dict[str, list[int]] = {}  # the events that change its position

    def add(self, after: int, events: Sequence[LoggedEvent]) -> None:
        """Add the events after a number, which adjoin the present ones at either end."""
        by_group: defaultdict[Group, list[int]] = defaultdict(list)
        by_node: defaultdict[str, list[int]] = defaultdict(list)
        for each in events:
            if self.after < each.number <= self.upto:  # it also stands for dropped events
                continue
            entry = each.event.entry or each.event.before
            assert entry is not None
            self._events[each.number] = each
            by_group[entry.kind, None].append(each.number)
            by_group[entry.kind, entry.name].append(each.number)
            for node in each.moves:
                by_node[node].append(each.number)
        _insert(self._by_group, by_group)
        _insert(self._by_node, by_node)
        self.after = min(self.after, after)
        self.upto = max(self.upto, events[-1].number)

    def of(self, scope: Scope, after: int, upto: int) -> Iterator[LoggedEvent]:
        """Yield the events of a scope's services and topics between two numbers, in order."""
        groups = filter(None, map(self._by_group.get, scope.groups()))
        parts = [it[bisect_right(it, after) : bisect_right(it, upto)] for it in groups]
        return (self._events[number] for number in merge(*parts))

    def moves(self, after: int, upto: int) -> Mapping[str, Position | None]:
        """Return the last position of each node that has moved between two numbers."""
        moved: dict[str, Position | None] = {}
        if upto - after <= len(self._by_node):
            for number in range(after + 1, upto + 1):
                if number in self._events:
                    moved.update(self._events[number].moves)
            return moved
        for node, numbers in self._by_node.items():
            place = bisect_right(numbers, upto)
            if place and numbers[place - 1] > after:
                moved[node] = self._events[numbers[place - 1]].moves[node]
        return moved


class Excerpt(NamedTuple):
    """The events between two numbers. They stay the same while the index grows."""

    source: LogIndex
    after: int
    upto: int

    def of(self, scope: Scope) -> Iterator[LoggedEvent]:
        """Yield the events of a scope's services and topics, in order."""
        return self.source.of(scope, self.after, self.upto)


def _insert[K](lists: dict[K, list[int]], further: Mapping[K, list[int]]) -> None:
    for key, numbers in further.items():
        present = lists.setdefault(key, [])
        place = bisect_right(present, numbers[0])
        present[place:place] = numbers
