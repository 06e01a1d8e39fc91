"""State that belongs to one process: servers fork after the application has been loaded."""

from collections.abc import Callable

from discoagent.client._sync.connection import this_process


class PerProcess[T]:
    """A value that each process makes for itself when it first needs it.

    `make` must start nothing, because of two threads that call it together only one result is kept.
    There is no lock, which a fork could copy while it is held.
    """

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._values: dict[tuple[int, int], T] = {}

    def get(self) -> T:
        """Return this process's value."""
        process = this_process()
        if (value := self._values.get(process)) is None:
            value = self._values.setdefault(process, self._make())
        return value

    def pop(self) -> T | None:
        """Return this process's value, if it has one, and let the next `get` make another."""
        return self._values.pop(this_process(), None)
