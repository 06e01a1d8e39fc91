"""Finds the requests of this process that were in flight at the same time as another one.

The agent processes the requests of different connections in any order. There is no lock here, so
that signal handlers may use it: each access to a collection is one atomic operation.
"""

from collections.abc import Hashable, Iterator
from contextlib import contextmanager

from discoagent.portability import after_fork_in_child


class Overlaps[T: Hashable]:
    """The subjects of requests that were sent and have no answer yet."""

    def __init__(self) -> None:
        self._in_flight: set[T] = set()
        self._observers: dict[int, set[T]] = {}
        after_fork_in_child(self._in_flight.clear)
        after_fork_in_child(self._observers.clear)

    def begin(self, subject: T) -> None:
        """Note a request before it is sent."""
        self._in_flight.add(subject)
        for seen in self._observers.copy().values():
            seen.add(subject)

    def finish(self, subject: T) -> None:
        """Note that a request was answered, or given up."""
        self._in_flight.discard(subject)

    @contextmanager
    def observe(self) -> Iterator[set[T]]:
        """Collect the subjects of all requests that are in flight at any time within the block."""
        seen: set[T] = set()
        try:
            self._observers[id(seen)] = seen
            seen.update(self._in_flight.copy())
            yield seen
        finally:
            self._observers.pop(id(seen), None)
