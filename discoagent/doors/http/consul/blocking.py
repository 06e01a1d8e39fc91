"""Blocking queries."""

import random
import time
from collections.abc import Awaitable, Callable

from aiohttp import web

from discoagent.doors.follower import Follower
from discoagent.doors.http.answers import (
    Query,
)
from discoagent.doors.http.consul import shapes
from discoagent.errors import InvalidRequest, shorten

WAIT_SECONDS, WAIT_SECONDS_MAX = 300.0, 600.0
JITTER = 16  # a wait is longer by up to one part in so many, so that clients spread

Answer = tuple[int, bytes]
Read = Callable[[web.Request, Query], Awaitable[Answer]]


async def wait(follower: Follower, query: Query, service: str | None = None) -> int:
    """Wait as a blocking query does; return the index."""
    return await follower.wait_change(service, *_blocking(query))


async def wait_for_list(follower: Follower, query: Query, index: Callable[[], int]) -> int:
    """Wait until a list is another one. Most changes of instances leave it as it is.

    `index` updates the list, and returns the index of its last change.
    """
    after, seconds = _blocking(query)
    end = time.monotonic() + seconds
    while (found := index()) == after:
        known = follower.index
        if await follower.wait_change(None, known, end - time.monotonic()) == known:
            break  # the time is over, or the door stops
    return found


def _blocking(query: Query) -> tuple[int, float]:
    """Return the index that a client knows, and the seconds for which it waits for another."""
    index, wait = query.one("index") or "0", query.one("wait")
    if not (index.isascii() and index.isdigit() and len(index) <= 20):
        raise InvalidRequest(f"index: must be a number, not {shorten(index)}", field="index")
    longest = shapes.seconds(wait, "wait") if wait else WAIT_SECONDS
    longest = min(longest, WAIT_SECONDS_MAX)
    longest += random.uniform(0, longest / JITTER)  # noqa: S311 - no secret
    return int(index), longest
