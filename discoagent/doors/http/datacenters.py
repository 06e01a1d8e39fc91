"""The parameters `dc` and `failover` of the door's own API."""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any

from aiohttp import web

from discoagent.aio import AsyncDisco
from discoagent.doors.follower import Follower
from discoagent.doors.http.answers import STALE_HEADER, Query
from discoagent.errors import InvalidRequest, shorten

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

WITH_DC = frozenset(
    {"/v1/instances", "/v1/instances/{service}/{id}", "/v1/services", "/v1/resolve/{service}"}
    | {"/v1/presence", "/v1/watch"}
)
"""The paths whose GET answers for other datacenters, too."""


def other_datacenter(follower: Follower, query: Query) -> str | None:
    """Return the datacenter that a query asks for, unless that is the own."""
    return follower.location.other(query.one("dc"))


def refuse_together(name: str, other: str) -> InvalidRequest:
    """Return the error for a parameter that excludes another one."""
    return InvalidRequest(f"{name}: cannot be combined with `{other}`", field=name)


def marked(disco: AsyncDisco, response: web.Response) -> web.Response:
    """Return a response with the age of this task's last answer from the agent, if stale."""
    if disco.stale is not None:
        response.headers[STALE_HEADER] = str(round(disco.stale * 1000))
    return response


def guarded(follower: Follower, routes: Iterable[web.RouteDef]) -> Iterator[web.RouteDef]:
    """Yield the routes; those that know only the own datacenter refuse any other."""

    def only_own(handler: Any) -> Handler:
        async def handle(request: web.Request) -> web.StreamResponse:
            if (dc := other_datacenter(follower, Query(request))) is not None:
                raise InvalidRequest(
                    f"dc: {request.method} {request.path} is only for the own datacenter, "
                    f"{follower.datacenter}, not for {shorten(dc)}",
                    field="dc",
                )
            response: web.StreamResponse = await handler(request)
            return response

        return handle

    for it in routes:
        serves = it.method == "GET" and it.path in WITH_DC
        yield it if serves else web.route(it.method, it.path, only_own(it.handler), **it.kwargs)
