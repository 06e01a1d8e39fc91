"""Blocking queries, and the answer of a reading route."""

import random
import re
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple

from aiohttp import web

from discoagent.doors.http.answers import JSON_TYPE, Query, is_repeated
from discoagent.doors.http.consul import shapes
from discoagent.doors.http.consul.source import Source
from discoagent.errors import InvalidRequest, shorten

WAIT_SECONDS, WAIT_SECONDS_MAX = 300.0, 600.0
JITTER = 16  # a wait is longer by up to one part in so many, so that clients spread
# As Lua writes a large number. A `+` that the client has not escaped arrives as a space.
_WITH_EXPONENT = re.compile(r"([0-9](?:[.][0-9]{1,19})?)[eE][+ ]?([01]?[0-9])")


class Answer(NamedTuple):
    """The answer of a reading route, with the index of its last change."""

    as_of: int
    body: bytes
    status: int = 200
    content_type: str = JSON_TYPE
    headers: Mapping[str, str] = {}
    unshown: int = 0
    """A hash of what changes the index, although the body does not show it."""
    lookup: tuple[str, bool] | None = None
    """The service that was asked for, and whether the body has a usable instance of it."""


Read = Callable[[web.Request, Query], Awaitable[Answer]]


async def wait(source: Source, query: Query, service: str | None = None) -> int:
    """Wait for a change of a service, or for any, if the query asks for it; return the index."""
    after, seconds = known_index(query), longest(query)
    return await source.wait_change(service, after, seconds)


async def wait_for_list(source: Source, query: Query, index: Callable[[], Awaitable[int]]) -> int:
    """Wait until a list is another one. Most changes of instances leave it as it is.

    `index` updates the list, and returns the index of its last change.
    """
    after, end = known_index(query), time.monotonic() + longest(query)
    while True:
        known = source.index
        found = await index()
        if found != after:
            return found
        left = end - time.monotonic()
        if left <= 0 or await source.wait_change(None, known, left) == known:
            return found  # the time is over, or the door stops


def longest(query: Query) -> float:
    """Return the seconds for which a query waits at most."""
    if is_repeated():
        return 0.0
    given = query.one("wait")
    seconds = min(shapes.seconds(given, "wait"), WAIT_SECONDS_MAX) if given else WAIT_SECONDS
    return seconds + random.random() * seconds / JITTER  # noqa: S311 - no secret


def known_index(query: Query) -> int:
    """Return the index that the client has; 0 if it has none."""
    index = query.one("index") or "0"
    if index.isascii() and index.isdigit() and len(index) <= 20:
        return int(index)
    if found := _WITH_EXPONENT.fullmatch(index):
        digits, exponent = found[1].replace(".", ""), int(found[2]) + 1
        if len(digits) <= exponent:
            return int(digits.ljust(exponent, "0"))
    raise InvalidRequest(f"index: must be a number, not {shorten(index)}", field="index")
