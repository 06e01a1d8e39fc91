"""`GET /v1/traffic`: the traffic rules and the turns, as `discoctl traffic list -o json`.

To count the instances of a rule, the agent visits all that it may select. Each open dashboard polls
this route, so all clients share one answer, and the agent is asked again only after a change.
"""

import asyncio
import time
from collections.abc import Iterator
from typing import NamedTuple

from aiohttp import web

from discoagent.doors.follower import Follower
from discoagent.doors.http.answers import Query, dump, raw_answer

REST_FACTOR = 10  # an answer is kept for this multiple of the time that it took, despite changes
REST_SECONDS_MIN, REST_SECONDS_MAX = 1.0, 5.0


class _Kept(NamedTuple):
    """An answer, and the version of the cluster just before it was requested."""

    body: bytes
    version: tuple[object, ...]
    rests_until: float


class TrafficRoute:
    """The route. It does no work between requests."""

    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        self._kept: _Kept | None = None
        self._asking: asyncio.Task[bytes] | None = None

    def routes(self) -> Iterator[web.RouteDef]:
        """Yield the route."""
        yield web.get("/v1/traffic", self.traffic)

    async def traffic(self, request: web.Request) -> web.Response:
        """Return the rules in force. While the agent is away they are unknown, which is a 503."""
        Query(request).only()
        if (kept := self._kept) and self._is_current(kept):
            return raw_answer(kept.body)
        if self._asking is None:
            self._asking = asyncio.create_task(self._ask())
            self._asking.add_done_callback(self._on_answered)
        return raw_answer(await asyncio.shield(self._asking))

    def _is_current(self, kept: _Kept) -> bool:
        if self._follower.stale_ms:
            return False
        return kept.version == self._version() or time.monotonic() < kept.rests_until

    def _version(self) -> tuple[object, ...]:
        """Each node's member record shows its rules, so `members_version` rises with them."""
        status = self._follower.status
        return self._follower.sequence, *map(
            status.get, ("incarnation", "members_version", "ready")
        )

    async def _ask(self) -> bytes:
        version, began = self._version(), time.monotonic()
        body = dump(await self._follower.disco.traffic()) + b"\n"
        now = time.monotonic()
        rest = max(REST_FACTOR * (now - began), REST_SECONDS_MIN)
        self._kept = _Kept(body, version, now + min(rest, REST_SECONDS_MAX))
        return body

    def _on_answered(self, task: asyncio.Task[bytes]) -> None:
        self._asking = None
        if not task.cancelled():
            task.exception()  # or asyncio logs it, if all clients have disconnected
