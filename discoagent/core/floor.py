"""Finds the services that a turn or a pause would take below their floor. Pure.

A catalog may be large, so the search is a generator. It yields wherever the shell may let other
work run.
"""

from collections.abc import Callable, Generator, Iterator, Mapping
from typing import NamedTuple

from discoagent.core.entry import Entry, Kind
from discoagent.core.kept_instances import InstanceReader
from discoagent.core.replica import Replica
from discoagent.core.traffic import Selector

DEFAULT_FLOOR = 1
ENTRIES_PER_STEP = 200

type Search[T] = Generator[None, None, T]


class Shortfall(NamedTuple):
    """A service that needs `floor` usable instances, and would keep only `left`."""

    service: str
    floor: int
    left: int


def instances_at(replica: Replica, service: str, node: str) -> Iterator[tuple[str, Entry]]:
    """Yield (node, entry), unsorted. An empty text is any. The replica may change between two."""
    if service:
        return replica.instances(service, node or None)
    parts = replica.parts(Kind.SERVICE, node or None)
    return ((holder, it) for holder, entries in parts for it in entries)


class FloorCheck:
    """The check for taking out the instances of one selector. `floors` are by service."""

    def __init__(
        self,
        replica: Replica,
        reader: InstanceReader,
        selector: Selector,
        floors: Mapping[str, int],
    ) -> None:
        self._replica, self._reader = replica, reader
        self._selector, self._floors = selector, floors
        self._examined = 0

    def affected_services(self) -> Search[list[str]]:
        """Return the services that would lose a usable instance."""
        selector, affected = self._selector, set[str]()
        for node, entry in instances_at(self._replica, selector.service, selector.node):
            yield from self._step()
            is_new = entry.name not in affected and self._is_selected(node, entry)
            if is_new and self._is_usable(node, entry):
                affected.add(entry.name)
        return sorted(affected)

    def shortfalls(
        self, services: list[str], counts: Callable[[str], bool]
    ) -> Search[list[Shortfall]]:
        """Return those with too few other instances on the nodes for which `counts` is true."""
        found = []
        for service in services:
            floor, left = self._floors.get(service, DEFAULT_FLOOR), 0
            for node, entry in self._replica.instances(service) if floor else ():
                yield from self._step()
                if counts(node) and not self._is_selected(node, entry):
                    left += self._is_usable(node, entry)
                    if left == floor:
                        break
            if left < floor:
                found.append(Shortfall(service, floor, left))
        return found

    def _is_selected(self, node: str, entry: Entry) -> bool:
        tags = self._reader.tags(entry) if self._selector.tags else ()
        return self._selector.selects(entry.name, node, tags)

    def _is_usable(self, node: str, entry: Entry) -> bool:
        """A pause counts even if the instance's own node has not applied it yet."""
        return self._reader.is_usable(entry) and not self._reader.is_paused(node, entry)

    def _step(self) -> Iterator[None]:
        self._examined += 1
        if self._examined % ENTRIES_PER_STEP == 0:
            yield
