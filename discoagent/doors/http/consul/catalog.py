"""The routes below `catalog/`."""

from collections import Counter, OrderedDict
from functools import partial

from aiohttp import web

from discoagent.doors.http.answers import Query, array, dump
from discoagent.doors.http.consul import blocking, shapes
from discoagent.doors.http.consul.blocking import Answer, Read
from discoagent.doors.http.consul.lists import (
    Listing,
    encoded,
    labels_filter,
    named,
    row_filter,
    service_of,
)
from discoagent.doors.http.consul.node_lists import LastList, Texts, by_id, service_texts
from discoagent.doors.http.consul.nodes import Nodes
from discoagent.doors.http.consul.service_list import ServiceList
from discoagent.doors.http.consul.source import Source
from discoagent.model.instance import Instance, Json

SELECTIONS_MAX = 8  # lists of the services for a `filter` or `node-meta` that are kept up to date
AWAITED_MAX = 256  # further ones, for which queries wait; else each change would read all instances


class Catalog:
    """Services and nodes, whatever their state."""

    def __init__(self, source: Source, nodes: Nodes) -> None:
        self._source = source
        self._nodes = nodes
        self._instances = Listing(source, nodes, lambda it: [self._row(it)], shapes.CATALOG)
        self._last = LastList[Texts]()  # of a node's services
        self._all: ServiceList | None = None
        self._selections: OrderedDict[tuple[str, ...], ServiceList] = OrderedDict()
        self._queries = Counter[tuple[str, ...]]()  # that are open, by their selection

    def routes(self) -> dict[str, Read]:
        """Return the routes by their paths."""
        return {
            "/v1/catalog/services": self._services,
            "/v1/catalog/service/{name:.*}": self._instances.of_service,
            "/v1/catalog/nodes": self._list_nodes,
            "/v1/catalog/node/{node:.*}": self._node,
            "/v1/catalog/node-services/{node:.*}": partial(self._node, as_list=True),
        }

    async def _services(self, _: web.Request, query: Query) -> Answer:
        key = (query.one("filter") or "", *query.all("node-meta"))

        async def index() -> int:
            return (await self._service_list(key, query)).as_of

        self._queries[key] += 1
        try:
            await blocking.wait_for_list(self._source, query, index)
            return await self._service_list(key, query)
        finally:
            self._queries[key] -= 1
            if not self._queries[key]:
                del self._queries[key]

    async def _service_list(self, key: tuple[str, ...], query: Query) -> Answer:
        if key == ("",):
            self._all = self._all or ServiceList(self._source, lambda _: True)
            return await self._all.answer(0)
        if key not in self._selections:
            self._selections[key] = self._selection(query)
            self._trim()
        self._selections.move_to_end(key)
        return await self._selections[key].answer(self._nodes.look())

    def _trim(self) -> None:
        """Drop the least recent selections, at first those that no query waits for."""
        for key in [it for it in self._selections if it not in self._queries][:-SELECTIONS_MAX]:
            self._selections.pop(key).close()
        if len(self._selections) > SELECTIONS_MAX + AWAITED_MAX:
            self._selections.popitem(last=False)[1].close()

    def _selection(self, query: Query) -> ServiceList:
        labelled, fits = labels_filter(query), row_filter(query, shapes.CATALOG)
        return ServiceList(
            self._source,
            lambda it: (
                (labelled is None or labelled(self._nodes.of(it)))
                and (fits is None or fits(self._row(it)))
            ),
        )

    async def _list_nodes(self, _: web.Request, query: Query) -> Answer:
        async def listed() -> int:
            return self._nodes.look()

        labelled, fits = labels_filter(query), row_filter(query, shapes.NODE)
        index = await blocking.wait_for_list(self._source, query, listed)
        found = [it for it in self._nodes.by_name.values() if labelled is None or labelled(it)]
        if near := query.one("near"):
            distance = self._nodes.distance(near)
            found.sort(key=lambda it: distance(it["Node"]))
        return Answer(index, array(await encoded(found, fits)))

    async def _node(self, request: web.Request, query: Query, *, as_list: bool = False) -> Answer:
        fits = row_filter(query, shapes.SERVICE)
        index, name = await self._nodes.wait(query, named(request, "node name"))
        if name is None or name in self._nodes.down:
            return Answer(
                index, dump({"Node": None, "Services": None} if as_list else None) + b"\n"
            )
        node = dump(self._nodes.by_name[name])
        found = self._source.of_node(name)
        if as_list:
            services = array(await encoded((service_of(self._source, it) for it in found), fits))
        else:
            services = await by_id(None, await service_texts(self._last, self._source, found), fits)
        return Answer(index, b'{"Node":%b,"Services":%b}\n' % (node, services))

    def _row(self, instance: Instance) -> Json:
        return shapes.catalog_json(service_of(self._source, instance), self._nodes.of(instance))
