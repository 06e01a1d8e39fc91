"""The part of Consul's HTTP API that its clients use to find and to register services.

`manual/http.md` describes the routes, blocking queries, TTL checks, and what is refused.
"""

import asyncio
import json
import random
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from aiohttp import web

from discoagent import __version__
from discoagent.doors.follower import Follower
from discoagent.doors.http import consul_model as model
from discoagent.doors.http.answers import (
    JSON_TYPE,
    STATUS,
    InstanceTexts,
    Query,
    array,
    dump,
)
from discoagent.doors.http.body import body_of
from discoagent.doors.http.registrations import ROOT, VIA, Registrar, owner_of
from discoagent.errors import DiscoError, InvalidRequest, NoInstance, shorten
from discoagent.model.instance import Instance, Json, Member

WAIT_SECONDS, WAIT_SECONDS_MAX = 300.0, 600.0
JITTER = 16  # a wait is longer by up to one part in so many, so that clients spread
UNSUPPORTED = ("filter", "node-meta", "peer", "sg")  # they would change the answer
NO_SERVICE = ""  # nothing with this name ever changes
LOOK_SECONDS = 1.0  # between two looks for instances that have been critical for too long

Answer = tuple[int, bytes]
Read = Callable[[web.Request, Query], Awaitable[Answer]]
Write = Callable[[web.Request, str], Awaitable[None]]


class ServiceTags(NamedTuple):
    """The tags of all instances of a service, as of its index."""

    as_of: int
    tags: list[str]


class Consul:
    """The routes. `datacenter` is the name of the only datacenter."""

    def __init__(self, follower: Follower, registrar: Registrar, datacenter: str) -> None:
        self._follower = follower
        self._registrar = registrar
        self._datacenter = datacenter
        self._members: Sequence[Member] | None = None
        self._shown: Sequence[tuple[object, ...]] = ()  # what `_nodes` is made of
        self._nodes: dict[str, Json] = {}
        self._nodes_index = 0  # of the last change of the nodes
        self._tags: dict[str, ServiceTags] = {}
        self._listed: Answer = 0, b""  # the services with their tags, and their last change
        self._looked = 0  # the index as of which they are
        self._entries = InstanceTexts(follower, self._entry)
        self._catalog = InstanceTexts(follower, self._catalog_entry)
        self._checks = InstanceTexts(follower, model.service_check)

    def routes(self) -> Iterator[web.RouteDef]:
        """Yield the routes."""
        reads: dict[str, Read] = {
            "/v1/catalog/services": self._catalog_services,
            "/v1/catalog/service/{name}": self._catalog_service,
            "/v1/catalog/nodes": self._catalog_nodes,
            "/v1/catalog/datacenters": self._datacenters,
            "/v1/health/service/{name}": self._health_service,
            "/v1/health/checks/{name}": self._health_checks,
            "/v1/health/state/{state}": self._health_state,
            "/v1/agent/self": self._self,
            "/v1/agent/services": self._agent_services,
            "/v1/agent/checks": self._agent_checks,
            "/v1/agent/members": self._agent_members,
            "/v1/status/leader": self._leader,
            "/v1/status/peers": self._peers,
            "/v1/kv/{key:.*}": self._key,
        }
        writes: dict[str, Write] = {
            "/v1/agent/service/register": self._register,
            "/v1/agent/service/deregister/{id:.+}": self._deregister,
            "/v1/agent/check/{word:pass|warn|fail|update}/{id:.+}": self._report,
        }
        yield from (web.get(path, self._reading(read)) for path, read in reads.items())
        yield from (web.put(path, self._writing(write)) for path, write in writes.items())

    def _reading(self, read: Read) -> Callable[[web.Request], Awaitable[web.Response]]:
        async def handle(request: web.Request) -> web.Response:
            query = Query(request)
            try:
                self._check(query)
                index, body = await read(request, query)
            except DiscoError as error:
                return _failure(error)
            if body and query.flag("pretty"):
                body = json.dumps(json.loads(body), indent=4, ensure_ascii=False).encode() + b"\n"
            status = 200 if body else 404
            return web.Response(
                body=body, status=status, content_type=JSON_TYPE, headers=_headers(index)
            )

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

    async def _wait(self, query: Query, service: str | None = None) -> int:
        """Wait as a blocking query does; return the index."""
        return await self._follower.wait_change(service, *self._blocking(query))

    async def _wait_for_list(self, query: Query, index: Callable[[], int]) -> int:
        """Wait until a list is another one. Most changes of instances leave it as it is.

        `index` updates the list, and returns the index of its last change.
        """
        after, seconds = self._blocking(query)
        end = time.monotonic() + seconds
        while (found := index()) == after:
            known = self._follower.index
            if await self._follower.wait_change(None, known, end - time.monotonic()) == known:
                break  # the time is over, or the door stops
        return found

    def _blocking(self, query: Query) -> tuple[int, float]:
        """Return the index that a client knows, and the seconds for which it waits for another."""
        index, wait = query.one("index") or "0", query.one("wait")
        if not (index.isascii() and index.isdigit() and len(index) <= 20):
            raise InvalidRequest(f"index: must be a number, not {shorten(index)}", field="index")
        longest = model.seconds(wait, "wait") if wait else WAIT_SECONDS
        longest = min(longest, WAIT_SECONDS_MAX)
        longest += random.uniform(0, longest / JITTER)  # noqa: S311 - no secret
        return int(index), longest

    # -- reading -----------------------------------------------------------------------------------

    async def _catalog_services(self, _: web.Request, query: Query) -> Answer:
        await self._wait_for_list(query, self._look_at_services)
        return self._listed

    async def _catalog_service(self, request: web.Request, query: Query) -> Answer:
        return await self._service(request, query, self._catalog)

    async def _health_service(self, request: web.Request, query: Query) -> Answer:
        return await self._service(request, query, self._entries)

    async def _health_checks(self, request: web.Request, query: Query) -> Answer:
        return await self._service(request, query, self._checks)

    async def _service(self, request: web.Request, query: Query, texts: InstanceTexts) -> Answer:
        name = request.match_info["name"]
        index = await self._wait(query, name)
        tags, passing = {tag.lower() for tag in query.all("tag")}, query.flag("passing")
        self._look_at_nodes()
        found = (
            it
            for it in self._instances(name)
            if (not passing or model.status(it) == model.PASSING)
            and (not tags or tags <= {tag.lower() for tag in it.tags})
        )
        return index, await texts.array(found)

    def _instances(self, name: str) -> list[Instance]:
        """Return the instances of a service, also if the name has letters of another case."""
        if found := self._follower.instances(name):
            return found
        names = (it for it in self._follower.names() if it.lower() == name.lower())
        return [it for each in names for it in self._follower.instances(each)]

    async def _catalog_nodes(self, _: web.Request, query: Query) -> Answer:
        index = await self._wait_for_list(query, self._look_at_nodes)
        return index, array(map(dump, self._nodes.values()))

    async def _datacenters(self, _: web.Request, __: Query) -> Answer:
        return self._follower.index, dump([self._datacenter]) + b"\n"

    async def _health_state(self, request: web.Request, query: Query) -> Answer:
        index, state = await self._wait(query), request.match_info["state"]
        if state not in {"any", *model.WORDS}:
            raise InvalidRequest("state: must be any, passing, warning or critical", field="state")
        self._look_at_nodes()
        nodes = self._nodes if state in {"any", model.PASSING} else ()
        found = (it for it in self._follower.instances() if state in {"any", model.status(it)})
        return index, await self._checks.array(found, map(dump, map(model.node_check, nodes)))

    async def _self(self, _: web.Request, __: Query) -> Answer:
        self._look_at_nodes()
        name = self._follower.node
        node = self._nodes.get(name, {})
        member = next((it for it in self._follower.members if it.node == name), None)
        config = {
            "Datacenter": self._datacenter,
            "PrimaryDatacenter": self._datacenter,
            "NodeName": name,
            "NodeID": node.get("ID", ""),
            "Server": False,
            "Version": __version__,
        }
        value = {
            "Config": config,
            "DebugConfig": {},
            "Member": {} if member is None else model.member_json(member, self._datacenter),
            "Meta": node.get("Meta", {}),
        }
        return self._follower.index, dump(value) + b"\n"

    async def _agent_services(self, _: web.Request, __: Query) -> Answer:
        found = {model.service_id(it): self._agent_service(it) for it in self._own()}
        return self._follower.index, dump(found) + b"\n"

    async def _agent_checks(self, _: web.Request, __: Query) -> Answer:
        found = {model.check_id(it): model.service_check(it) for it in self._own()}
        return self._follower.index, dump(found) + b"\n"

    async def _agent_members(self, _: web.Request, __: Query) -> Answer:
        found = (model.member_json(it, self._datacenter) for it in self._follower.members)
        return self._follower.index, array(map(dump, found))

    async def _leader(self, _: web.Request, __: Query) -> Answer:
        return self._follower.index, dump("127.0.0.1:8300") + b"\n"

    async def _peers(self, _: web.Request, __: Query) -> Answer:
        return self._follower.index, dump(["127.0.0.1:8300"]) + b"\n"

    async def _key(self, _: web.Request, query: Query) -> Answer:
        return await self._wait(query, NO_SERVICE), b""

    def _look_at_services(self) -> int:
        """Update the list of the services and their tags; return the index of its last change."""
        if self._looked != self._follower.index:
            self._looked = self._follower.index
            known = self._tags
            self._tags = {name: self._tags_of(name, known) for name in self._follower.names()}
            text = dump({name: tags for name, (_, tags) in self._tags.items()}) + b"\n"
            if text != self._listed[1]:
                self._listed = self._looked, text
        return self._listed[0]

    def _tags_of(self, name: str, known: dict[str, ServiceTags]) -> ServiceTags:
        """Return the tags of a service, which are known if it has not changed."""
        index = self._follower.service_index(name)
        if name in known and known[name].as_of == index:
            return known[name]
        tags = {tag for it in self._follower.instances(name) for tag in it.tags}
        return ServiceTags(index, sorted(tags))

    def _look_at_nodes(self) -> int:
        """Update the nodes; return the index of their last change.

        The cached instances contain them, so they are dropped on a change.
        """
        if self._members is not self._follower.members:
            self._members = self._follower.members
            present = [it for it in self._members if it.state in model.SHOWN]
            shown = [(it.node, it.address, it.labels) for it in present]
            if shown != self._shown or not self._nodes_index:
                self._shown, self._nodes_index = shown, self._follower.index
                self._nodes = {it.node: self._node(it) for it in present}
                self._entries.clear()
                self._catalog.clear()
        return self._nodes_index

    def _node(self, member: Member) -> Json:
        host = member.address.rpartition(":")[0].strip("[]")
        return model.node_json(member.node, host, member.labels, self._datacenter)

    def _node_of(self, instance: Instance) -> Json:
        known = self._nodes.get(instance.node)
        return known or model.node_json(instance.node, instance.address, {}, self._datacenter)

    def _entry(self, instance: Instance) -> Json:
        checks = [model.node_check(instance.node), model.service_check(instance)]
        service = self._agent_service(instance)
        return {"Node": self._node_of(instance), "Service": service, "Checks": checks}

    def _catalog_entry(self, instance: Instance) -> Json:
        index = self._follower.service_index(instance.service)
        return model.catalog_json(instance, self._node_of(instance), index)

    def _agent_service(self, instance: Instance) -> Json:
        return model.service_json(instance, self._follower.service_index(instance.service))

    def _own(self) -> Iterator[Instance]:
        """Yield the instances of this node."""
        node = self._follower.node
        return (it for it in self._follower.instances() if it.node == node)

    # -- writing -----------------------------------------------------------------------------------

    async def _register(self, request: web.Request, requester: str) -> None:
        body = await body_of(request)
        with body.locating():
            await self._replace(model.read_registration(body.value), requester)

    async def _replace(self, wanted: model.ConsulRegistration, requester: str) -> None:
        id_ = wanted.meta.get(model.ID, wanted.id)
        former = [
            it
            for it in self._own()
            if model.service_id(it) == id_ and VIA in it.meta and owner_of(it) == requester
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
            word = model.WORDS[wanted.status]
            await self._registrar.report(requester, wanted.service, wanted.id, word, "")
        for it in former:  # in Consul an id is unique on its agent, over all services
            if it.service != wanted.service:
                await self._registrar.deregister(requester, it.service, it.id)

    async def _deregister(self, request: web.Request, requester: str) -> None:
        wanted = request.match_info["id"]
        found = self._named(requester, lambda it: model.service_id(it) == wanted)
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
                word = model.WORDS[model.read_status(fields.get("status"))]
            note = str(fields.get("output") or "")
        found = self._named(requester, lambda it: model.check_id(it) == wanted)
        if found is None:
            raise NoInstance(f"Unknown check ID {shorten(wanted)}")
        if found.lifetime.kind == "lease":
            await self._registrar.renew(requester, found.service, found.id)
        await self._registrar.report(requester, found.service, found.id, word, note[:4_096])

    def _named(self, requester: str, fits: Callable[[Instance], bool]) -> Instance | None:
        """Return the instance of this node that a requester means by an id, if there is one.

        Other users and other programs may use the same id.
        """
        return min(
            filter(fits, self._own()),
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
                due = {it.name: (it, after) for it, after in model.critical_with_end(self._own())}
                since = {name: since.get(name, now) for name in due}
            for name, (it, after) in due.items():
                shown = self._follower.instance(it.service, it.id, it.node)
                # It may have recovered during the previous call, or while the agent is away.
                if now - since[name] >= after and shown is it and not self._follower.stale_ms:
                    with suppress(DiscoError):
                        await self._registrar.deregister(ROOT, it.service, it.id)
            await asyncio.sleep(LOOK_SECONDS)


def _headers(index: int) -> dict[str, str]:
    return {
        "X-Consul-Index": str(index),
        "X-Consul-KnownLeader": "true",
        "X-Consul-LastContact": "0",
    }


def _failure(error: DiscoError) -> web.Response:
    """Return an error as Consul does: plain text."""
    text = error.message.encode(errors="replace")  # JSON may have half a character
    status = STATUS.get(error.code, 500)
    return web.Response(body=text, status=status, content_type="text/plain", charset="utf-8")
