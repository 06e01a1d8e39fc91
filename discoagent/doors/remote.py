"""The instances of other datacenters, for doors whose clients ignore the case of names.

The agent keeps a view of each name that it is asked for, with all its spellings. It has room for a
limited number of views, and cannot drop one while a call waits for its data. So the door asks for
only `NEW_VIEWS_MAX` new names at a time, and further calls wait for their turn. Otherwise a flood
of random names would leave no room for the names that are in use.
"""

import asyncio
import time
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Hashable, Sequence
from contextlib import AsyncExitStack
from functools import cached_property, partial
from typing import Any

from discoagent.aio import AsyncDisco, AsyncWatch
from discoagent.client import calls, long_lists
from discoagent.client.session import Call
from discoagent.core.limits import NEAREST
from discoagent.doors.follower import Follower
from discoagent.doors.standby import Standby
from discoagent.errors import DiscoError, InvalidRequest
from discoagent.model.datacenter import Datacenter
from discoagent.model.instance import Instance, Member
from discoagent.system.slices import in_slices

NEW_VIEWS_MAX = 128  # that the calls for new names hold at a time
QUEUED_SECONDS = 3.0  # for which such a call waits for its turn
FETCH_SECONDS = 10.0  # the timeout of a call; the agent uses it while a large view is arriving
DIRECTORY_SECONDS = 2.0  # that of the list of datacenters, for which a scrape of metrics waits
IN_USE_MAX = 10_000  # names of one kind that are remembered to have had instances
# An answer is shared for a moment. A long one takes more work, so it is shared for longer.
SHARED_SECONDS, SHARED_SECONDS_PER_ROW, SHARED_SECONDS_MAX = 0.02, 0.0002, 1.0

Name = tuple[str | None, str]  # a datacenter, or None for a failover; a service, or "" for all


class Snapshot:
    """One answer of the agent with instances, usable or not.

    `asked`: the monotonic time of its question. `unreachable`: as `Disco.unreachable`.
    """

    def __init__(
        self,
        instances: Sequence[Instance],
        asked: float,
        stale: float | None = None,
        unreachable: Sequence[str] = (),
    ) -> None:
        self.instances, self.asked, self.unreachable = instances, asked, unreachable
        self._arrived, self._stale = time.monotonic(), stale
        self.shared_until = self._arrived + _shared_seconds(instances)
        self.services: dict[str, list[Instance]] = {}
        for it in instances:
            self.services.setdefault(it.service, []).append(it)
        self._derived: dict[Hashable, Any] = {}

    @property
    def stale_ms(self) -> int:
        """Its present age if the datacenter was silent for too long, else 0."""
        if self._stale is None:
            return 0
        return round((self._stale + time.monotonic() - self._arrived) * 1000)

    def spellings(self, name: str) -> list[str]:
        """Return the services that have this name in any case."""
        return self._spellings.get(name.lower(), [])

    def named(self, name: str) -> list[Instance]:
        """Return the instances of the services that `spellings` returns."""
        return [it for each in self.spellings(name) for it in self.services[each]]

    @cached_property
    def nodes(self) -> dict[str, list[Instance]]:
        """The instances by node."""
        found: dict[str, list[Instance]] = {}
        for it in self.instances:
            found.setdefault(it.node, []).append(it)
        return found

    @cached_property
    def members(self) -> list[Member]:
        """The nodes, sorted, with what their instances tell about them."""
        return [_member(self.nodes[node][0]) for node in sorted(self.nodes)]

    def derived[T](self, make: Callable[..., T], *arguments: object) -> T:
        """Return `make(self, *arguments)`, which is called only once."""
        if make not in self._derived:
            self._derived[make] = make(self, *arguments)
        made: T = self._derived[make]
        return made

    @cached_property
    def _spellings(self) -> dict[str, list[str]]:
        found: dict[str, list[str]] = {}
        for name in self.services:
            found.setdefault(name.lower(), []).append(name)
        return found


def _member(of: Instance) -> Member:
    member = Member(of.node, 0, f"{of.node_address or of.address}:0", "alive", 0, 0, None, "")
    return member._replace(labels=of.node_labels, checks=of.node_checks, maint=of.node_maint)


def _shared_seconds(rows: Sequence[object]) -> float:
    return min(SHARED_SECONDS + len(rows) * SHARED_SECONDS_PER_ROW, SHARED_SECONDS_MAX)


def is_unknown(error: DiscoError) -> bool:
    """Return whether an error says that there is no such datacenter."""
    return isinstance(error, InvalidRequest) and error.field == "dc" and error.kind != "limit"


def remember[K, T](recent: OrderedDict[K, T], key: K, value: T) -> None:
    """Set an item, and drop the least recent one beyond `IN_USE_MAX`."""
    recent[key] = value
    recent.move_to_end(key)
    if len(recent) > IN_USE_MAX:
        recent.popitem(last=False)


class RemoteClient(AsyncDisco):
    """A client that can also ask for the services of other datacenters in any case."""

    async def datacenters(self) -> list[Datacenter]:
        """Return the datacenters. This fetches no view, so it has a short timeout."""
        call = calls.datacenters().within(DIRECTORY_SECONDS)
        extra_seconds = call.extra_seconds + DIRECTORY_SECONDS - self.timeout
        return await self._pool.ask(call._replace(waits=False, extra_seconds=extra_seconds))

    async def list_any_case(self, names: Sequence[str], dc: str | None) -> list[Instance]:
        """Return instances in any state; without `dc` the usable ones of a failover."""
        call = calls.instances(names, all=dc is not None, dc=dc, failover=dc is None)
        return await self.list_in_slices(_any_case(call))

    async def list_in_slices(self, call: Call[list[Instance]]) -> list[Instance]:
        """Make a call for instances. Other tasks run while these are unpacked."""
        found = await self._pool.ask(long_lists.lazily(call))
        return [it async for it in in_slices(found)]

    def watch_any_case(self, names: Sequence[str], dc: str) -> AsyncWatch:
        """Watch some services, or all."""

        def call(*arguments: Any, **keywords: Any) -> Call[None]:
            return _any_case(calls.watch(names, *arguments, **keywords))

        return self._watch(AsyncWatch, call, None, None, None, dc=dc)


def _any_case[T](call: Call[T]) -> Call[T]:
    return call._replace(arguments={**call.arguments, "any_case": True})


class Remotes:
    """Asks the agent about other datacenters. Callers with the same question share its answer."""

    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        self.disco = RemoteClient(follower.socket, timeout=FETCH_SECONDS)
        """A client of its own, so that calls that wait for a datacenter delay no others."""
        self.standby = Standby(self.disco, partial(self._note, None))
        self._shared: dict[Hashable, tuple[float, asyncio.Task[Any]]] = {}  # with when it was asked
        self._callers: Counter[asyncio.Task[Any]] = Counter()  # that wait for each of these
        self._in_use: OrderedDict[Name, None] = OrderedDict()
        self._new_views = asyncio.Semaphore(NEW_VIEWS_MAX)
        self._taking = asyncio.Lock()  # two calls that have some of their views would wait forever

    async def close(self) -> None:
        """End all calls and watches."""
        self.standby.close()
        await self.disco.close()

    async def datacenters(self) -> list[Datacenter]:
        """Return the datacenters: the own first, then the nearest."""
        ask = partial(self._follower.over_restart, self.disco.datacenters)
        return await self._share("datacenters", ask, 0.0)

    async def snapshot(
        self, dc: str | None, names: Sequence[str], since: float = 0.0, *, in_use: bool = False
    ) -> Snapshot:
        """Return the instances of services in any case, as asked for at the time `since` or later.

        Without `names` the agent follows the whole datacenter. Without `dc` this is the failover of
        one service. `in_use`: the call needs no turn.
        """

        key = dc, tuple(names)

        async def call() -> list[Instance]:
            self._end_if_abandoned(key)
            return await self.disco.list_any_case(names, dc)

        async def ask() -> Snapshot:
            asked = time.monotonic()
            if in_use:
                found = await self._follower.over_restart(call)
            else:
                found = await self.in_turn(dc, names, call)
            return Snapshot(found, asked, self.disco.stale, self.disco.unreachable)

        return await self._share(key, ask, since)

    def in_use(self, dc: str | None, service: str) -> bool:
        """Return whether a service has had instances, which a random name has not."""
        return (dc, service.lower()) in self._in_use

    def _note(self, dc: str | None, service: str) -> None:
        remember(self._in_use, (dc, service.lower()), None)

    async def in_turn(
        self, dc: str | None, names: Sequence[str], call: Callable[[], Awaitable[list[Instance]]]
    ) -> list[Instance]:
        """Make a call for these services, or all, once there is room for those that are new."""
        new = sum(not self.in_use(dc, it) for it in names or [""])
        async with AsyncExitStack() as held:
            if new:
                await self._take(held, new if dc else NEAREST)
            found = await self._follower.over_restart(call)
        for service in {it.service if names else "" for it in found}:
            self._note(dc, service)
        return found

    async def _take(self, held: AsyncExitStack, views: int) -> None:
        try:
            async with asyncio.timeout(QUEUED_SECONDS), self._taking:
                for _ in range(min(views, NEW_VIEWS_MAX)):
                    await held.enter_async_context(self._new_views)
        except TimeoutError:
            text = "dc: too many requests wait for new names of other datacenters; try again"
            raise InvalidRequest(text, kind="limit", field="dc") from None

    async def _share[T](self, key: Hashable, ask: Callable[[], Awaitable[T]], since: float) -> T:
        """Return the result of a call that began at the time `since` or later."""
        shared = self._shared.get(key)
        if shared is None or shared[0] < since:
            shared = self._shared[key] = time.monotonic(), asyncio.ensure_future(ask())
            shared[1].add_done_callback(partial(self._forget_later, key))
        task = shared[1]
        self._callers[task] += 1
        try:
            result: T = await asyncio.shield(task)
        finally:
            self._callers[task] -= 1
            if not self._callers[task]:
                del self._callers[task]
        return result

    def _end_if_abandoned(self, key: Hashable) -> None:
        """End the running shared call if all its callers have gone.

        One that the agent has got already goes on, because it holds its view, and so its turn.
        """
        task = asyncio.current_task()
        if task not in self._callers:
            self._forget(key, task)
            raise asyncio.CancelledError

    def _forget(self, key: Hashable, task: asyncio.Task[Any] | None) -> None:
        if key in self._shared and self._shared[key][1] is task:
            del self._shared[key]

    def _forget_later(self, key: Hashable, task: asyncio.Task[Any]) -> None:
        result = None if task.cancelled() or task.exception() else task.result()
        rows = result.instances if isinstance(result, Snapshot) else ()
        task.get_loop().call_later(_shared_seconds(rows), self._forget, key, task)
