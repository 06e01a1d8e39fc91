"""Lets the time of an event loop pass at once, to show that a deadline was cancelled."""

import asyncio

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
