"""A callback that leaves its task marked as cancelled."""

import asyncio
from contextlib import suppress


async def fail_after_a_cancellation():
    """Cancel the task and catch that, as a hand-written timeout does. Then raise LookupError."""
    asyncio.current_task().cancel()
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(0)
    raise LookupError("no such user")
