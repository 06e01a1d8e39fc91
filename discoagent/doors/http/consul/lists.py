"""Lists of instances: what a query selects from them, and the caches of their JSON."""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence

from aiohttp import web

from discoagent.consul import filters
from discoagent.consul.names import service_name
from discoagent.doors.http.answers import EMPTY_ARRAY, InstanceTexts, Query, array, dump
from discoagent.doors.http.consul import blocking, checks, shapes
from discoagent.doors.http.consul.blocking import Answer
from discoagent.doors.http.consul.nodes import Nodes
from discoagent.doors.http.consul.source import Source
from discoagent.errors import InvalidRequest
from discoagent.model.instance import Instance, Json
from discoagent.system.slices import in_slices, run_in_slices

KEPT_BYTES_MAX = 2 * 1024 * 1024  # of the whole answers of one route
KEPT_MAX = 1_024  # their number


def named(request: web.Request, what: str) -> str:
    """Return the name at the end of a path. Raises InvalidRequest if there is none."""
    (name,) = request.match_info.values()
    if not name:
        raise InvalidRequest(f"Missing {what}", field="name")
    return name


def row_filter(query: Query, shape: filters.Shape) -> filters.Test | None:
    """Return the test of a query's `filter`, if it has one. Raises InvalidRequest."""
    expression = query.one("filter")
    return filters.parse(expression, shape) if expression else None


def labels_filter(query: Query) -> Callable[[Json], bool] | None:
    """Return the test of a query's `node-meta` for a node, if it has any."""
    wanted = [it.partition(":")[::2] for it in query.all("node-meta")]
    if not wanted:
        return None
    return lambda node: all(node["Meta"].get(key) == value for key, value in wanted)


def everything(source: Source) -> Iterator[Instance]:
    """Yield all instances, one service at a time, so that a caller can work in turns."""
    return (it for name in source.names() for it in source.instances(name))


def service_of(source: Source, instance: Instance) -> Json:
    """Return an instance as a service of Consul."""
    return shapes.service_json(instance, source.service_index(instance.service))


async def encoded(rows: Iterable[Json], fits: filters.Test | None) -> list[bytes]:
    """Return the JSON of each row that fits."""
    return [dump(it) async for it in in_slices(rows) if fits is None or fits(it)]


def _lines(rows: Iterable[Json]) -> bytes:
    return b",\n".join(map(dump, rows))


class Listing:
    """One kind of list, in which each instance has any number of rows."""

    def __init__(
        self,
        source: Source,
        nodes: Nodes,
        rows: Callable[[Instance], Sequence[Json]],
        shape: filters.Shape,
    ) -> None:
        self._source, self._nodes, self._rows, self._shape = source, nodes, rows, shape
        self._texts = InstanceTexts(rows, _lines)
        self._kept: OrderedDict[str, Answer] = OrderedDict()  # by request, the oldest first
        self._kept_bytes = 0
        nodes.on_change.append(self._clear)

    async def of_service(self, request: web.Request, query: Query) -> Answer:
        """Answer a query for the instances of a service, whose name may have any case."""
        # Clients repeat a request unchanged, and those that block send the same index.
        asked = request.raw_path
        name = service_name(named(request, "service name"))
        fits = None if asked in self._kept else self.filter(query)  # fails before the wait
        index = await blocking.wait(self._source, query, name)
        listed = self._nodes.look()
        kept = self._kept.get(asked)
        if kept is not None and kept.as_of == index:
            return kept
        found = await self._selected(name, query)
        body = await self.array(found, query, fits or self.filter(query))
        has_usable = body != EMPTY_ARRAY and any(it.usable for it in found)
        answer = Answer(index, body, lookup=(name, has_usable))
        if listed == self._nodes.look() and not query.one("near"):  # round trips have no index
            self._keep(asked, answer)
        return answer

    def filter(self, query: Query) -> filters.Test | None:
        """Return the test of a query's `filter` for these rows."""
        return row_filter(query, self._shape)

    def encode(self, instance: Instance) -> bytes:
        """Return the JSON of the rows of an instance, as a part of an array."""
        return _lines(self._rows(instance))

    async def array(
        self,
        instances: Iterable[Instance],
        query: Query,
        fits: filters.Test | None,
        before: Iterable[Json] = (),
    ) -> bytes:
        """Return the rows of instances that fit, in the order of `near`, after those `before`."""
        if near := query.one("near"):
            distance = self._nodes.distance(near)
            instances = sorted(
                [it async for it in in_slices(instances)], key=lambda it: distance(it.node)
            )
            before = sorted(before, key=lambda row: distance(row["Node"]))
        first = await encoded(before, fits)
        if fits is None:
            return await self._texts.array(instances, first)
        found = in_slices(instances)
        return array(
            first + [dump(row) async for it in found for row in self._rows(it) if fits(row)]
        )

    async def _selected(self, name: str, query: Query) -> list[Instance]:
        source, labelled = self._source, labels_filter(query)
        tags, passing = {tag.lower() for tag in query.all("tag")}, query.flag("passing")
        await run_in_slices(source.unpacking(source.spellings(name)))
        found = [it for each in source.spellings(name) for it in source.instances(each)]
        if not (passing or tags or labelled):
            return found
        return [
            it
            async for it in in_slices(found)
            if (not passing or checks.passes(it))
            and (not tags or tags <= {tag.lower() for tag in it.tags})
            and (labelled is None or labelled(self._nodes.of(it)))
        ]

    def _keep(self, asked: str, answer: Answer) -> None:
        if (former := self._kept.pop(asked, None)) is not None:
            self._kept_bytes -= len(asked) + len(former.body)
        if len(answer.body) > KEPT_BYTES_MAX // 2:  # it would displace all others
            return
        self._kept[asked] = answer
        self._kept_bytes += len(asked) + len(answer.body)
        while self._kept_bytes > KEPT_BYTES_MAX or len(self._kept) > KEPT_MAX:
            oldest, dropped = self._kept.popitem(last=False)
            self._kept_bytes -= len(oldest) + len(dropped.body)

    def _clear(self) -> None:
        self._texts.clear()
        self._kept.clear()
        self._kept_bytes = 0
