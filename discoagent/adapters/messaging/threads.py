"""A thread that starts with the first call that needs it."""

import threading
from collections.abc import Callable

from discoagent.client.shortages import NoThreadError, start_thread


class LazyThread:
    """It starts at most once. Make it within `PerProcess`, after any fork and patch of gevent."""

    def __init__(self, name: str) -> None:
        self.started = False
        self._name = name
        self._lock = threading.Lock()

    def start(self, target: Callable[..., None], *arguments: object) -> None:
        """Start it unless it has started. Raises NoThreadError; the next call then tries again."""
        with self._lock:
            if self.started:
                return
            self.started = True  # first: if the caller is killed within the start, the thread runs
            try:
                start_thread(self._name, target, *arguments)
            except NoThreadError:
                self.started = False
                raise

    def runs(self) -> bool:
        """Return `started`, after a start in another thread has succeeded or failed."""
        with self._lock:
            return self.started
