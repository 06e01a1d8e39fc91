"""Runs an application's async functions apart from the adapter's own task.

A callback may cancel its task and catch that, which leaves the task marked as cancelled. In an
adapter's task, that would look like a request to stop.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import copy_context


async def in_own_task[T](function: Callable[..., Awaitable[T]], *arguments: object) -> T:
    """Await a function in a new task. If it returns, adopt the context variables that it set.

    So the callbacks of a socket see the context variables of the middleware and of `on_connect`.
    """

    async def call() -> T:
        return await function(*arguments)

    context = copy_context()
    result = await asyncio.create_task(call(), context=context)
    for variable, value in context.items():
        variable.set(value)
    return result
