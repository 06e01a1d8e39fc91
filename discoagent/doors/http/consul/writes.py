"""The routes that write."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from aiohttp import web

from discoagent.doors.follower import Follower
from discoagent.doors.http.body import body_of
from discoagent.doors.http.consul import registration, shapes
from discoagent.doors.http.consul.nodes import own
from discoagent.doors.http.registrations import ROOT, VIA, Registrar, owner_of
from discoagent.errors import DiscoError, NoInstance, shorten
from discoagent.model.instance import Instance

LOOK_SECONDS = 1.0  # between two looks for instances that have been critical for too long

Write = Callable[[web.Request, str], Awaitable[None]]


class Writes:
    """Registrations, and reports for their checks."""

    def __init__(self, follower: Follower, registrar: Registrar) -> None:
        self._follower = follower
        self._registrar = registrar

    def routes(self) -> dict[str, Write]:
        """Return the routes by their paths. Each is a PUT."""
        return {
            "/v1/agent/service/register": self._register,
            "/v1/agent/service/deregister/{id:.+}": self._deregister,
            "/v1/agent/check/{word:pass|warn|fail|update}/{id:.+}": self._report,
        }

    async def _register(self, request: web.Request, requester: str) -> None:
        body = await body_of(request)
        with body.locating():
            await self._replace(registration.read_registration(body.value), requester)

    async def _replace(self, wanted: registration.ConsulRegistration, requester: str) -> None:
        id_ = wanted.meta.get(shapes.ID, wanted.id)
        former = [
            it
            for it in own(self._follower)
            if shapes.service_id(it) == id_ and VIA in it.meta and owner_of(it) == requester
        ]
        await self._registrar.register(
            requester,
            wanted.service,
            wanted.id,
            port=wanted.port,
            address=wanted.address,
            tags=wanted.tags,
            meta=wanted.meta,
            ttl=wanted.ttl,
            checks=wanted.checks,
        )
        if wanted.ttl is not None and wanted.status:
            word = shapes.WORDS[wanted.status]
            await self._registrar.change(
                requester,
                wanted.service,
                wanted.id,
                lambda name: self._follower.disco.ttl(name, word),
            )
        for it in former:  # in Consul an id is unique on its agent, over all services
            if it.service != wanted.service:
                await self._registrar.deregister(requester, it.service, it.id)

    async def _deregister(self, request: web.Request, requester: str) -> None:
        wanted = request.match_info["id"]
        found = self._named(requester, lambda it: shapes.service_id(it) == wanted)
        if found is None:
            raise NoInstance(f"Unknown service ID {shorten(wanted)}: it must be an id, not a name")
        await self._registrar.deregister(requester, found.service, found.id)

    async def _report(self, request: web.Request, requester: str) -> None:
        wanted = request.match_info["id"]
        word: Any = request.match_info["word"]  # one of those in the route
        note = request.query.get("note", "")
        if word == "update":
            body = await body_of(request)
            fields = body.fields()
            with body.locating():
                word = shapes.WORDS[registration.read_status(fields.get("status"))]
            note = str(fields.get("output") or "")
        found = self._named(requester, lambda it: shapes.check_id(it) == wanted)
        if found is None:
            raise NoInstance(f"Unknown check ID {shorten(wanted)}")
        if found.lifetime.kind == "lease":
            await self._registrar.renew(requester, found.service, found.id)
        await self._registrar.change(
            requester,
            found.service,
            found.id,
            lambda name: self._follower.disco.ttl(name, word, note[:4_096]),
        )

    def _named(self, requester: str, fits: Callable[[Instance], bool]) -> Instance | None:
        """Return the instance of this node that a requester means by an id, if there is one.

        Other users and other programs may use the same id.
        """
        return min(
            filter(fits, own(self._follower)),
            key=lambda it: (owner_of(it) != requester, VIA not in it.meta),
            default=None,
        )

    async def end_critical(self) -> None:
        """Deregister instances that are critical for `DeregisterCriticalServiceAfter`."""
        looked, due = 0, {}
        since: dict[str, float] = {}
        while True:
            now = time.monotonic()
            if looked != self._follower.index:
                looked = self._follower.index
                due = {
                    it.name: (it, after)
                    for it, after in registration.critical_with_end(own(self._follower))
                }
                since = {name: since.get(name, now) for name in due}
            for name, (it, after) in due.items():
                shown = self._follower.instance(it.service, it.id, it.node)
                # It may have recovered during the previous call, or while the agent is away.
                if now - since[name] >= after and shown is it and not self._follower.stale_ms:
                    with suppress(DiscoError):
                        await self._registrar.deregister(ROOT, it.service, it.id)
            await asyncio.sleep(LOOK_SECONDS)
