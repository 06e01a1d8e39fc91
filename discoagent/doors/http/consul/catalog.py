"""The routes below `catalog/`."""

from collections import OrderedDict

from aiohttp import web

from discoagent.doors.follower import Follower
from discoagent.doors.http.answers import Query, array, dump, in_turns
from discoagent.doors.http.consul import blocking, shapes
from discoagent.doors.http.consul.blocking import Answer, Read
from discoagent.doors.http.consul.lists import Listing, labels_filter, named, row_filter, service_of
from discoagent.doors.http.consul.nodes import Nodes
from discoagent.doors.http.consul.service_list import ServiceList
from discoagent.model.instance import Instance, Json

SELECTIONS_MAX = 8  # lists of the services for a `filter` or `node-meta` that are kept up to date


class Catalog:
    """Services and nodes, whatever their state."""

    def __init__(self, follower: Follower, nodes: Nodes) -> None:
        self._follower = follower
        self._nodes = nodes
        self._instances = Listing(follower, nodes, lambda it: [self._row(it)], shapes.CATALOG)
        self._all: ServiceList | None = None
        self._selections: OrderedDict[tuple[str, ...], ServiceList] = OrderedDict()

    def routes(self) -> dict[str, Read]:
        """Return the routes by their paths."""
        return {
            "/v1/catalog/services": self._services,
            "/v1/catalog/service/{name:.*}": self._instances.of_service,
            "/v1/catalog/nodes": self._list_nodes,
            "/v1/catalog/node/{node:.*}": self._node,
            "/v1/catalog/node-services/{node:.*}": self._node_services,
            "/v1/catalog/datacenters": self._datacenters,
        }

    async def _services(self, _: web.Request, query: Query) -> Answer:
        async def index() -> int:
            return (await self._service_list(query)).as_of

        await blocking.wait_for_list(self._follower, query, index)
        return await self._service_list(query)

    async def _service_list(self, query: Query) -> Answer:
        key = (query.one("filter") or "", *query.all("node-meta"))
        if key == ("",):
            self._all = self._all or ServiceList(self._follower, lambda _: True)
            return await self._all.answer(0)
        if key not in self._selections:
            self._selections[key] = self._selection(query)
            if len(self._selections) > SELECTIONS_MAX:
                self._selections.popitem(last=False)[1].close()
        self._selections.move_to_end(key)
        return await self._selections[key].answer(self._nodes.look())

    def _selection(self, query: Query) -> ServiceList:
        labelled, fits = labels_filter(query), row_filter(query, shapes.CATALOG)
        return ServiceList(
            self._follower,
            lambda it: (
                (labelled is None or labelled(self._nodes.of(it)))
                and (fits is None or fits(self._row(it)))
            ),
        )

    async def _list_nodes(self, _: web.Request, query: Query) -> Answer:
        async def listed() -> int:
            return self._nodes.look()

        labelled, fits = labels_filter(query), row_filter(query, shapes.NODE)
        index = await blocking.wait_for_list(self._follower, query, listed)
        found = [it for it in self._nodes.by_name.values() if labelled is None or labelled(it)]
        if near := query.one("near"):
            distance = self._nodes.distance(near)
            found.sort(key=lambda it: distance(it["Node"]))
        return Answer(
            index, array([dump(it) async for it in in_turns(found) if not fits or fits(it)])
        )

    async def _node(self, request: web.Request, query: Query) -> Answer:
        index, node, services = await self._on_node(request, query)
        value = node and {"Node": node, "Services": {it["ID"]: it for it in services}}
        return Answer(index, dump(value) + b"\n")

    async def _node_services(self, request: web.Request, query: Query) -> Answer:
        index, node, services = await self._on_node(request, query)
        return Answer(index, dump({"Node": node, "Services": node and services}) + b"\n")

    async def _on_node(
        self, request: web.Request, query: Query
    ) -> tuple[int, Json | None, list[Json]]:
        fits = row_filter(query, shapes.SERVICE)
        index, name = await self._nodes.wait(query, named(request, "node name"))
        if name is None:
            return index, None, []
        node = self._nodes.by_name[name]
        found = (service_of(self._follower, it) for it in self._follower.of_node(name))
        return index, node, [it async for it in in_turns(found) if fits is None or fits(it)]

    async def _datacenters(self, _: web.Request, __: Query) -> Answer:
        return Answer(self._follower.index, dump([self._nodes.datacenter]) + b"\n")

    def _row(self, instance: Instance) -> Json:
        return shapes.catalog_json(service_of(self._follower, instance), self._nodes.of(instance))
