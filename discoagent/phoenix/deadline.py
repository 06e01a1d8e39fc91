"""A timeout for each step of a loop, which costs no timer for each step."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class Deadline:
    """The time at which a block ends. Its one timer is moved only when it comes too early."""

    def __init__(self, timeout: asyncio.Timeout) -> None:
        self._timeout = timeout
        self._loop = asyncio.get_running_loop()
        self._until: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0  # uvloop's handle has no `when` if it was already due

    def start(self, seconds: float) -> None:
        """End the block after this time, unless `stop` or `start` is called before."""
        self._until = self._loop.time() + seconds
        if self._timer is None or self._timer_at > self._until:
            self._set_timer(self._until)

    def stop(self) -> None:
        """Let the block go on without a limit."""
        self._until = None

    def close(self) -> None:
        """Cancel the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def _set_timer(self, when: float) -> None:
        self.close()
        self._timer, self._timer_at = self._loop.call_at(when, self._check, when), when

    def _check(self, when: float) -> None:
        self._timer = None
        if self._until is None or self._timeout.expired():
            return
        if self._until > when:
            self._set_timer(self._until)
        else:
            self._timeout.reschedule(when)


@asynccontextmanager
async def deadline() -> AsyncIterator[Deadline]:
    """Cancel the block when its deadline has passed. Raises TimeoutError."""
    async with asyncio.timeout(None) as timeout:
        limit = Deadline(timeout)
        try:
            yield limit
        finally:
            limit.close()
