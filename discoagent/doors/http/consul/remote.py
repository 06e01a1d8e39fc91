"""The routes of the catalog and of health for other datacenters.

The routes of the own datacenter answer from a snapshot, too. It never changes, so a blocking query
waits here, and then takes a new one.
"""

import asyncio
import time
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable, Sequence

from aiohttp import web

from discoagent.consul.names import service_name
from discoagent.doors.follower import INDEX_STEP, Subscriber, index_of_now
from discoagent.doors.http.answers import STALE_HEADER, Query, dump
from discoagent.doors.http.consul import blocking, checks, shapes
from discoagent.doors.http.consul.blocking import Answer, Read
from discoagent.doors.http.consul.catalog import Catalog
from discoagent.doors.http.consul.health import Health
from discoagent.doors.http.consul.lists import named
from discoagent.doors.http.consul.nodes import Nodes
from discoagent.doors.http.consul.remote_changes import RemoteChanges
from discoagent.doors.remote import Remotes, Snapshot
from discoagent.model.instance import Instance, Member
from discoagent.system.slices import in_slices

INDEXES_MAX = 20_000  # of services and other lists; one that is forgotten gets a higher index
RECHECK_SECONDS = 10.0  # of a blocking query: new labels of a node cause no event
SELECTING = ("filter", "node-meta", "near")  # parameters that make a list another one


class Indexes:
    """An index for each subject, which rises whenever that has another content than before."""

    def __init__(self) -> None:
        self._last = 0
        self._known: OrderedDict[int, tuple[int, int]] = OrderedDict()  # the least recent first

    def of(self, subject: Hashable, content: int) -> int:
        """Return the index of a subject, given the hash of its content."""
        key = hash(subject)  # a filter may be long
        known = self._known.pop(key, None)
        if known is None or known[0] != content:
            self._last = max(self._last + INDEX_STEP, index_of_now())  # also over a restart
            known = content, self._last
        self._known[key] = known
        if len(self._known) > INDEXES_MAX:
            self._known.popitem(last=False)
        return known[1]


class _Frozen:
    """A snapshot as a `Source`, with the routes that read it."""

    node = ""

    def __init__(self, snapshot: Snapshot, datacenter: str, indexes: Indexes) -> None:
        self.index = 1
        self.datacenter = datacenter
        self.members: Sequence[Member] = snapshot.members
        self._snapshot, self._indexes = snapshot, indexes
        self._contents: dict[str, int] = {}
        nodes = Nodes(self)
        self.routes = Catalog(self, nodes).routes() | Health(self, nodes).routes()

    def names(self) -> list[str]:
        return list(self._snapshot.services)

    def spellings(self, name: str) -> list[str]:
        return self._snapshot.spellings(name)

    def instances(self, service: str) -> list[Instance]:
        return self._snapshot.services[service]

    def unpacking(self, services: Iterable[str]) -> Iterable[None]:
        return ()

    def of_node(self, node: str) -> list[Instance]:
        return self._snapshot.nodes[node]

    def service_index(self, name: str) -> int:
        if name not in self._contents:
            self._contents[name] = hash(tuple(map(_shown, self._snapshot.named(name))))
        return self._indexes.of((self.datacenter, name), self._contents[name])

    async def wait_change(self, service: str | None, after: int, timeout: float) -> int:  # noqa: ASYNC109
        if service is None:
            return self.index
        if service not in self._contents:  # in turns, because a service may be large
            shown = [_shown(it) async for it in in_slices(self._snapshot.named(service))]
            self._contents[service] = hash(tuple(shown))
        return self.service_index(service)

    def subscribe(self, subscriber: Subscriber) -> Callable[[], None]:
        return lambda: None


def _shown(it: Instance) -> bytes:
    """Return all that Consul's clients see of an instance. That is the same while it is stale."""
    node = it.node, it.node_address, it.node_labels, checks.of_node_of(it)
    return dump([node, shapes.service_json(it, 0), checks.of_service(it)])


class RemoteReads:
    """Answers a request for another datacenter."""

    def __init__(self, remotes: Remotes) -> None:
        self._remotes = remotes
        self._indexes = Indexes()
        self._changes = RemoteChanges(remotes.disco)

    def close(self) -> None:
        """End all blocking queries without a change, because the door stops."""
        self._changes.close()

    async def read(self, path: str, dc: str, request: web.Request, query: Query) -> Answer:
        """Answer as the route with this path. Raises the errors of the agent."""
        after, end = blocking.known_index(query), time.monotonic() + blocking.longest(query)
        has_name = "name" in request.match_info
        name = service_name(named(request, "service name")) if has_name else None
        since = 0.0
        while True:
            snapshot = await self._remotes.snapshot(dc, [] if name is None else [name], since)
            answer = await self._route(snapshot, dc, path)(request, query)
            if name is None:
                subject = dc, request.path, *(tuple(query.all(it)) for it in SELECTING)
                content = hash((answer.body, answer.unshown))
                answer = answer._replace(as_of=self._indexes.of(subject, content))
            if answer.as_of != after or time.monotonic() >= end or self._changes.closed.is_set():
                return answer._replace(headers=_age(snapshot))
            # Changes that leave the answer as it is must not keep the door busy.
            await asyncio.sleep(min(snapshot.shared_until, end) - time.monotonic())
            seconds = min(end - time.monotonic(), RECHECK_SECONDS)
            exists, asked = bool(snapshot.instances), snapshot.asked
            del snapshot, answer  # each query that waits would hold another one
            since = await self._changes.wait(dc, name, asked, seconds, exists=exists)

    def _route(self, snapshot: Snapshot, dc: str, path: str) -> Read:
        return snapshot.derived(_Frozen, dc, self._indexes).routes[path]


def _age(snapshot: Snapshot) -> dict[str, str]:
    stale = snapshot.stale_ms
    return dict.fromkeys(("X-Consul-LastContact", STALE_HEADER), str(stale)) if stale else {}
