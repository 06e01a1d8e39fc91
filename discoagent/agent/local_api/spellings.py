"""Finds the services that have a name in any letter case, without reading the catalog."""

from collections.abc import Iterable

from discoagent.agent.driver import Driver
from discoagent.core.effects import EntryEvent
from discoagent.core.entry import Kind


class Spellings:
    """The services with capitals in their names. From its first use on, it follows the events."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._capitalized: dict[str, set[str]] = {}  # by name in lower case
        self._is_following = False

    def of(self, names: Iterable[str], *, is_ready: bool) -> set[str]:
        """Return the names in lower case, and those of the services that differ by case.

        Until the agent `is_ready`, entries arrive without events, so the catalog is read each time.
        """
        if not self._is_following:
            self._capitalized.clear()
            for name in self._driver.replica.names(Kind.SERVICE):
                self._update(name)
            if is_ready:
                self._is_following = True
                self._driver.publish_to(self._apply)
        lower = set(map(str.lower, names))
        return lower.union(*(self._capitalized.get(it, ()) for it in lower))

    def _apply(self, events: list[EntryEvent]) -> None:
        entries = (it.entry or it.before for it in events)
        for name in {it.name for it in entries if it is not None and it.kind is Kind.SERVICE}:
            self._update(name)

    def _update(self, name: str) -> None:
        if name == (lower := name.lower()):
            return
        spellings = self._capitalized.setdefault(lower, set())
        if self._driver.replica.some(Kind.SERVICE, name, None, 1):
            spellings.add(name)
        else:
            spellings.discard(name)
        if not spellings:
            del self._capitalized[lower]
