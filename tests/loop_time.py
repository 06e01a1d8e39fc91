"""Lets the time of an event loop pass at once: by a jump, or whenever the loop is idle."""

import asyncio
import math
import selectors

import pytest


def standard_loop():
    """Return the running loop, or skip the test: uvloop's timers ignore a replaced clock."""
    loop = asyncio.get_running_loop()
    if not isinstance(loop, asyncio.BaseEventLoop):
        pytest.skip("missing: an event loop whose clock can be replaced")
    return loop


async def skip(seconds: float) -> None:
    """Advance the clock of the running loop, and run the timers that have become due.

    The time counts towards the deadline of an `async def` test. To skip more, use `asyncio.run`.
    """
    loop = standard_loop()
    now = loop.time
    loop.time = lambda: now() + seconds
    await asyncio.sleep(0.001)  # timers run in the order of their times


class VirtualLoop(asyncio.SelectorEventLoop):
    """A loop on which time passes when there is nothing else to do."""

    def __init__(self) -> None:
        self.now = 1_000.0
        self.runs_until = math.inf
        super().__init__(_Timeless(self))

    def time(self) -> float:
        """Return the virtual time."""
        return self.now

    def run_for(self, seconds: float) -> None:
        """Run until so much time has passed, and nothing is left to do at that time."""
        self.runs_until = self.now + seconds
        try:
            self.run_forever()
        finally:
            self.runs_until = math.inf

    async def shutdown_default_executor(self, *_: object) -> None:
        """Ignore the timeout of newer Pythons, which would expire at once on this clock."""
        await super().shutdown_default_executor()


class _Timeless(selectors.DefaultSelector):
    def __init__(self, loop: VirtualLoop) -> None:
        super().__init__()
        self._loop = loop

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Return what is ready; if that is nothing, the time is over."""
        found = super().select(0)
        if found or timeout == 0:
            return found
        loop = self._loop
        if loop.now + (timeout or math.inf) > loop.runs_until:
            loop.now = loop.runs_until
            loop.stop()
        elif timeout is not None:
            loop.now += timeout
        return found
