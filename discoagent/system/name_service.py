"""Lookups that may hang, such as those of host names and users: each runs in a daemon thread.

A lookup cannot be cancelled. So all callers share the one that runs for their key, and each waits
only as long as it can. An executor does not fit, because its threads are joined at exit.
"""

import threading
import time
from collections import deque
from collections.abc import Callable, Hashable
from contextlib import suppress
from errno import EAGAIN
from functools import partial
from math import inf
lazy from asyncio import AbstractEventLoop

IDLE_THREADS_MAX = 8

Callback = Callable[[], object]


class CrowdedError(OSError):
    """A lookup was refused, because too many others have not ended."""


class NoThreadError(OSError):
    """A lookup was refused, because no thread can be started."""


class Lookup[V]:
    """One lookup. `outcome` is None until it has ended; its times are monotonic."""

    def __init__(self) -> None:
        self.asked_at = time.monotonic()
        self.began_at = inf  # until a thread is free
        self.outcome: V | OSError | None = None
        self.ended = threading.Event()
        self._waiters: dict[object, tuple[AbstractEventLoop, Callback]] = {}

    @property
    def age(self) -> float:
        """The seconds since its first caller asked."""
        return time.monotonic() - self.asked_at

    def notify(self, loop: AbstractEventLoop, call: Callback) -> Callback:
        """Schedule `call` in a loop, once, when the lookup has ended.

        Returns a function that withdraws the call, unless it is already scheduled.
        """
        token = object()  # not a closure that names itself: the agent rarely collects cycles
        self._waiters[token] = loop, call
        if self.ended.is_set():
            self._wake(token)
        return partial(self._waiters.pop, token, None)

    def end(self, outcome: V | OSError) -> None:
        """Pass the outcome to all callers."""
        self.outcome = outcome
        self.ended.set()
        for token in self._waiters.copy():
            self._wake(token)

    def _wake(self, token: object) -> None:
        with suppress(KeyError, RuntimeError):  # it is woken or withdrawn, or its loop is closed
            loop, call = self._waiters.pop(token)
            loop.call_soon_threadsafe(call)


class LookupPool[K: Hashable, V]:
    """The unfinished lookups of one kind. Thread-safe. It has no cache."""

    def __init__(
        self,
        look_up: Callable[[K], V],
        most: int,
        threads: int | None = None,
        idle_seconds: float = 0.0,
    ) -> None:
        """`most` limits the unfinished lookups. Those beyond the number of `threads` are queued.

        A thread ends after `idle_seconds` without work.
        """
        self.running: dict[K, Lookup[V]] = {}  # also the queued ones
        self._look_up = look_up
        self._most, self._threads_max = most, threads or most
        self._queued: deque[K] = deque()
        self._idle_seconds = idle_seconds
        self._threads = 0
        self._lock = threading.Condition(threading.Lock())

    @property
    def has_threads(self) -> bool:
        """True while a lookup is unfinished, or a thread is idle."""
        return self._threads > 0

    def share(self, key: K) -> Lookup[V]:
        """Return the running lookup of a key, or start one.

        A refused lookup has already ended, with CrowdedError or NoThreadError.
        """
        with self._lock:
            if (lookup := self.running.get(key)) is not None:
                return lookup
            lookup = Lookup[V]()
            if len(self.running) >= self._most:
                lookup.end(CrowdedError(EAGAIN, f"{self._most} other lookups have no answer"))
            elif self._provide_thread():
                self.running[key] = lookup
                self._queued.append(key)
                self._lock.notify()
            else:
                lookup.end(NoThreadError(EAGAIN, "the limit of tasks is reached"))
            return lookup

    def _provide_thread(self) -> bool:
        """Start a thread for one more lookup if none is free; return whether there is any."""
        if self._threads < min(len(self.running) + 1, self._threads_max):
            with suppress(RuntimeError):
                threading.Thread(target=self._work, name="lookup", daemon=True).start()
                self._threads += 1
        return self.has_threads

    def _work(self) -> None:
        while True:
            with self._lock:
                seconds = self._idle_seconds if self._threads <= IDLE_THREADS_MAX else 0.0
                if not self._lock.wait_for(lambda: self._queued, seconds):
                    self._threads -= 1
                    return
                key = self._queued.popleft()
                self.running[key].began_at = time.monotonic()
            outcome: V | OSError
            try:
                outcome = self._look_up(key)
            except OSError as error:
                outcome = error.with_traceback(None)  # that would form a cycle with this frame
            except Exception as error:  # noqa: BLE001 - or this key would never be looked up again
                outcome = OSError(None, repr(error))
            with self._lock:
                self.running.pop(key).end(outcome)
