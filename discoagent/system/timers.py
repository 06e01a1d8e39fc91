"""One timer for the earliest of several deadlines."""

from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable


def no_later_than(
    loop: AbstractEventLoop, timer: TimerHandle | None, due: float, callback: Callable[[], object]
) -> TimerHandle:
    """Return the pending `timer` if it fires by `due`; else cancel it, and return a new one."""
    if timer is not None:
        if timer.when() <= due:
            return timer
        timer.cancel()
    return loop.call_at(due, callback)
