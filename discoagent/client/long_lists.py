"""Queries whose answers may be too long to unpack at once, such as those of the event log."""

from collections.abc import Iterator
from typing import Any

from discoagent.client.session import Call

LOG_SECONDS = 28.0  # beyond the usual timeout: the agent reads its log before it answers


def lazily[T](
    call: Call[list[T]], limit: int | None = None, extra_seconds: float = 0.0, *, cuts: bool = False
) -> Call[Iterator[T]]:
    """Return a call for a list whose pages are each unpacked as they are read, and then dropped.

    With `limit` it has only so many last elements. If it `cuts` the list itself, it also works with
    an agent of 0.19.0; that can go after 0.20.0.
    """

    def read(pages: list[Any], body: object) -> Iterator[T]:
        skipped = max(sum(map(len, pages)) - limit, 0) if limit else 0
        pages.reverse()
        while pages:
            page = pages.pop()
            yield from call.read([page[skipped:]], body)
            skipped = max(skipped - len(page), 0)

    arguments = call.arguments if limit is None or cuts else {**call.arguments, "limit": limit}
    return Call(call.operation, arguments, read, call.waits, call.extra_seconds + extra_seconds)
