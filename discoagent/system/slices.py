"""Long work in time slices, so that one request does not keep an event loop from its other work."""

import asyncio
from collections.abc import AsyncIterator, Generator, Iterable
from typing import overload

SLICE_SECONDS = 0.002  # unless the caller gives another length


class TimeSlice:
    """The time for which a task may still work before it lets the others run."""

    def __init__(self, seconds: float | None = None) -> None:
        self._seconds = SLICE_SECONDS if seconds is None else seconds
        self._now = asyncio.get_running_loop().time
        self._ends_at = self._now() + self._seconds

    def is_over(self) -> bool:
        """Return whether the task must call `pause` now."""
        return self._now() >= self._ends_at

    async def pause(self, seconds: float = 0) -> None:
        """Let the other tasks run, and begin the next slice."""
        await asyncio.sleep(seconds)
        self._ends_at = self._now() + self._seconds


async def in_slices[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, and let other tasks run whenever the work on them has taken a while."""
    time_slice = TimeSlice()
    for item in items:
        yield item
        if time_slice.is_over():
            await time_slice.pause()


@overload
async def run_in_slices[T](work: Generator[object, None, T], seconds: float | None = None) -> T: ...
@overload
async def run_in_slices(work: Iterable[object], seconds: float | None = None) -> object: ...
async def run_in_slices(work: Iterable[object], seconds: float | None = None) -> object:
    """Run a generator to its end and return its value. Other tasks may run at each `yield`."""
    steps, time_slice = iter(work), TimeSlice(seconds)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return end.value
        if time_slice.is_over():
            await time_slice.pause()
