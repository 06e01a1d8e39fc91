"""How tests wait: one deadline, and polling for conditions that no event announces.

Programs that the tests start import this too, so it needs only the standard library.
"""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable

# Seconds that anything may take on a busy machine. To show that something does not wait for a
# timer of the product, set that timer to a multiple of this.
DEADLINE = 30.0
# For one timeout that must expire in one step and suffice in another. A test takes the next value
# only if the step that must succeed has run out of time.
PATIENCE = (0.2, 2.0, DEADLINE)


def wait_until[T](holds: Callable[[], T], deadline: float = DEADLINE) -> T:
    """Poll until the answer is true, and return it."""
    end = time.monotonic() + deadline
    while not (answer := holds()):
        if time.monotonic() > end:
            raise AssertionError(f"did not become true in {deadline:g} s")
        time.sleep(0.02)
    return answer


async def until[T](holds: Callable[[], T | Awaitable[T]]) -> T:
    """Poll like `wait_until` while the event loop runs. `holds` may be a coroutine function."""
    async with asyncio.timeout(DEADLINE):
        while True:
            answer = holds()
            if inspect.iscoroutine(answer):
                answer = await answer
            if answer:
                return answer
            await asyncio.sleep(0.001)


def run_bounded[T](work: Awaitable[T]) -> T:
    """Await `work` in a new event loop. After `DEADLINE`, the error shows where it was waiting."""

    async def bounded() -> T:
        async with asyncio.timeout(DEADLINE) as timeout:
            result = await work
        if timeout.expired():
            raise TimeoutError("the deadline has passed, and its cancellation was suppressed")
        return result

    return asyncio.run(bounded())
