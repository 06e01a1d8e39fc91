"""The routes below `catalog/`."""

from typing import NamedTuple

from aiohttp import web

from discoagent.doors.follower import Follower
from discoagent.doors.http.answers import (
    InstanceTexts,
    Query,
    array,
    dump,
)
from discoagent.doors.http.consul import blocking, shapes
from discoagent.doors.http.consul.blocking import Answer, Read
from discoagent.doors.http.consul.nodes import Nodes, instances
from discoagent.model.instance import Instance, Json


class ServiceTags(NamedTuple):
    """The tags of all instances of a service, as of its index."""

    as_of: int
    tags: list[str]


class Catalog:
    """Services and nodes, whatever their state."""

    def __init__(self, follower: Follower, nodes: Nodes, datacenter: str) -> None:
        self._follower = follower
        self._nodes = nodes
        self._datacenter = datacenter
        self._tags: dict[str, ServiceTags] = {}
        self._listed: Answer = 0, b""  # the services with their tags, and their last change
        self._looked = 0  # the index as of which they are
        self._catalog = InstanceTexts(follower, self._catalog_entry)
        nodes.caches.append(self._catalog)

    def routes(self) -> dict[str, Read]:
        """Return the routes by their paths."""
        return {
            "/v1/catalog/services": self._catalog_services,
            "/v1/catalog/service/{name}": self._catalog_service,
            "/v1/catalog/nodes": self._catalog_nodes,
            "/v1/catalog/datacenters": self._datacenters,
        }

    async def _catalog_services(self, _: web.Request, query: Query) -> Answer:
        await blocking.wait_for_list(self._follower, query, self._look_at_services)
        return self._listed

    async def _catalog_service(self, request: web.Request, query: Query) -> Answer:
        return await service(self._follower, self._nodes, request, query, self._catalog)

    async def _catalog_nodes(self, _: web.Request, query: Query) -> Answer:
        index = await blocking.wait_for_list(self._follower, query, self._nodes.look)
        return index, array(map(dump, self._nodes.by_name.values()))

    async def _datacenters(self, _: web.Request, __: Query) -> Answer:
        return self._follower.index, dump([self._datacenter]) + b"\n"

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

    def _catalog_entry(self, instance: Instance) -> Json:
        index = self._follower.service_index(instance.service)
        return shapes.catalog_json(instance, self._nodes.of(instance), index)


async def service(
    follower: Follower, nodes: Nodes, request: web.Request, query: Query, texts: InstanceTexts
) -> Answer:
    """Return the instances of a service that a query selects."""
    name = request.match_info["name"]
    index = await blocking.wait(follower, query, name)
    tags, passing = {tag.lower() for tag in query.all("tag")}, query.flag("passing")
    nodes.look()
    found = (
        it
        for it in instances(follower, name)
        if (not passing or shapes.status(it) == shapes.PASSING)
        and (not tags or tags <= {tag.lower() for tag in it.tags})
    )
    return index, await texts.array(found)
