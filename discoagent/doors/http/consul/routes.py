"""Consul's routes put together, and what all their answers share."""

import json
from collections.abc import Awaitable, Callable, Iterator

from aiohttp import web

from discoagent.doors.follower import Follower
from discoagent.doors.http.answers import JSON_TYPE, STATUS, Query
from discoagent.doors.http.consul.agent import Agent
from discoagent.doors.http.consul.blocking import Read
from discoagent.doors.http.consul.catalog import Catalog
from discoagent.doors.http.consul.health import Health
from discoagent.doors.http.consul.missing import Keys
from discoagent.doors.http.consul.nodes import Nodes
from discoagent.doors.http.consul.own_index import OwnIndex
from discoagent.doors.http.consul.writes import Write, Writes
from discoagent.doors.http.registrations import Registrar
from discoagent.errors import DiscoError, InvalidRequest

UNSUPPORTED = ("peer", "sg")  # they would change the answer


class Consul:
    """The routes. `datacenter` is the name of the only datacenter."""

    def __init__(self, follower: Follower, registrar: Registrar, datacenter: str) -> None:
        self._registrar = registrar
        self._datacenter = datacenter
        nodes, index = Nodes(follower, datacenter), OwnIndex(follower)
        self._subjects = (
            Catalog(follower, nodes),
            Health(follower, nodes),
            Agent(follower, nodes, index),
            Keys(follower),
        )
        self.writes = Writes(follower, registrar, index)

    def routes(self) -> Iterator[web.RouteDef]:
        """Yield the routes."""
        for subject in self._subjects:
            yield from (web.get(path, self._reading(it)) for path, it in subject.routes().items())
        yield from (web.put(path, self._writing(it)) for path, it in self.writes.routes().items())

    def _reading(self, read: Read) -> Callable[[web.Request], Awaitable[web.Response]]:
        async def handle(request: web.Request) -> web.Response:
            query = Query(request)
            try:
                self._check(query)
                answer = await read(request, query)
            except DiscoError as error:
                return _failure(error)
            body = answer.body
            if body and answer.content_type == JSON_TYPE and query.flag("pretty"):
                body = json.dumps(json.loads(body), indent=4, ensure_ascii=False).encode() + b"\n"
            headers = {
                "Content-Type": answer.content_type,
                "X-Consul-Index": str(answer.as_of),
                "X-Consul-KnownLeader": "true",
                "X-Consul-LastContact": "0",
                **answer.headers,
            }
            return web.Response(body=body, status=answer.status, headers=headers)

        return handle

    def _writing(self, write: Write) -> Callable[[web.Request], Awaitable[web.Response]]:
        async def handle(request: web.Request) -> web.Response:
            try:
                await write(request, self._registrar.requester(request))
            except DiscoError as error:
                return _failure(error)
            return web.Response()

        return handle

    def _check(self, query: Query) -> None:
        """Raise an error if the query has a parameter that discoagent does not support."""
        for name in UNSUPPORTED:
            if query.all(name):
                raise InvalidRequest(f"{name}: is not supported by discoagent", field=name)
        if query.one("dc") not in (None, "", self._datacenter):
            raise DiscoError("No path to datacenter")


def _failure(error: DiscoError) -> web.Response:
    """Return an error as Consul does: plain text."""
    text = error.message.encode(errors="replace")  # JSON may have half a character
    status = STATUS.get(error.code, 500)
    return web.Response(body=text, status=status, content_type="text/plain", charset="utf-8")
