"""What leaves a task marked as cancelled before Python 3.13."""

import asyncio


async def fail_in_task_group():
    """Raise an ExceptionGroup of one LookupError, while the group waits for its task."""

    async def fail():
        await asyncio.sleep(0)
        raise LookupError("no such user")

    async with asyncio.TaskGroup() as group:
        group.create_task(fail())
