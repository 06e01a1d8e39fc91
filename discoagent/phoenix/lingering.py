"""Metas that stay listed for a grace period, and the timers that remove them."""

import asyncio
import math
from collections import deque
from collections.abc import Callable
from weakref import WeakValueDictionary

from discoagent.client.watching.grace import GracePeriods
from discoagent.phoenix.state import EncodedMeta

EXPIRIES_PER_PASS = 200  # then the sockets can drain their outboxes


class ExpiryQueue:
    """Limits the expiries per loop pass over all topics, since one socket may have many topics."""

    def __init__(self) -> None:
        self._jobs: deque[Callable[[int], int]] = deque()

    def add(self, job: Callable[[int], int]) -> None:
        """Queue a job, which takes a limit and returns how many periods it has ended."""
        if not self._jobs:
            self._schedule()
        self._jobs.append(job)

    def _schedule(self) -> None:
        # Unlike `call_soon`, a timer runs after the loop has read its sockets.
        asyncio.get_running_loop().call_later(0, self._run)

    def _run(self) -> None:
        budget = EXPIRIES_PER_PASS
        try:
            while self._jobs and budget:
                budget -= self._jobs.popleft()(budget)
        finally:
            if self._jobs:
                self._schedule()


_queues: WeakValueDictionary[asyncio.AbstractEventLoop, ExpiryQueue] = WeakValueDictionary()


class LingeringMetas:
    """The last metas of a topic's absent keys. `on_expiry` gets those to remove, by key.

    `has_backlog` tells whether the topic has unread events, which may cancel a period.
    """

    def __init__(
        self,
        seconds: float,
        on_expiry: Callable[[dict[str, EncodedMeta]], None],
        has_backlog: Callable[[], bool],
    ) -> None:
        self._periods = GracePeriods[str, EncodedMeta](seconds)
        self._on_expiry = on_expiry
        self._has_backlog = has_backlog
        self._loop = asyncio.get_running_loop()
        self._queue = _queues.setdefault(self._loop, ExpiryQueue())
        self._timer: asyncio.TimerHandle | None = None
        self._caught_up_at = -math.inf

    def add(self, key: str, meta: EncodedMeta) -> None:
        """Start a key's period."""
        self._periods.start(key, meta, self._loop.time())
        self._schedule()

    def pop(self, key: str) -> EncodedMeta | None:
        """Cancel a key's period and return its meta, or None if it has no period."""
        return self._periods.cancel(key)

    def mark_caught_up(self) -> None:
        """Record that all events so far are applied, so that periods end in a busy topic too."""
        self._caught_up_at = self._loop.time()

    def suspend(self) -> None:
        """Stop the periods."""
        self._periods.suspend()
        self._cancel_timer()

    def resume(self) -> None:
        """Restart the periods in full."""
        self._periods.resume(self._loop.time())
        self._schedule()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self) -> None:
        if self._timer is None and (deadline := self._periods.deadline()) is not None:
            self._timer = self._loop.call_at(deadline, self._enqueue)

    def _enqueue(self) -> None:
        now = self._loop.time()
        self._queue.add(lambda limit: self._expire(now, limit))

    def _expire(self, until: float, limit: int) -> int:
        if self._has_backlog():
            until = min(until, self._caught_up_at)
        ended = self._periods.expire(until, limit)
        self._cancel_timer()
        self._schedule()
        self._on_expiry(ended)
        return len(ended)
