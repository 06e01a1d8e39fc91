"""Long work in turns, so that one request does not keep a door from its other clients."""

import asyncio
import time
from collections.abc import AsyncIterator, Iterable

TURN_SECONDS = 0.002  # of work on one answer, before other tasks get their turn


async def in_turns[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, and let other tasks run whenever the work on them has taken a while."""
    end = time.perf_counter() + TURN_SECONDS
    for item in items:
        yield item
        if time.perf_counter() > end:
            await asyncio.sleep(0)
            end = time.perf_counter() + TURN_SECONDS


async def take_turns(steps: Iterable[object]) -> None:
    """Do the work of a generator, and let other tasks run between its steps."""
    async for _ in in_turns(steps):
        pass
