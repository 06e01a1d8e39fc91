"""Queries whose answers may be too long to unpack at once, such as those of the event log."""

from collections.abc import Iterator
from typing import Any

from discoagent.client.session import Call

LOG_SECONDS = 28.0  # beyond the usual timeout: the agent reads its log before it answers


def lazily[T](
    call: Call[list[T]], limit: int | None = None, extra_seconds: float = 0.0
) -> Call[Iterator[T]]:
    """Return a call for a list whose pages are each unpacked as they are read, and then dropped.

    With `limit` it has only so many last elements.
    """

    def read(pages: list[Any], body: object) -> Iterator[T]:
        pages.reverse()
        while pages:
            yield from call.read([pages.pop()], body)

    arguments = call.arguments if limit is None else {**call.arguments, "limit": limit}
    return Call(call.operation, arguments, read, call.waits, call.extra_seconds + extra_seconds)
