"""The instances of other datacenters, for doors whose clients ignore the case of names.

The agent holds a view of each name that it is asked for. A name that has no instance may be another
spelling of one that has, which only the view of the whole datacenter shows. That view also answers
once a door has guessed too many names, so that random names leave the agent room for others.
"""

import asyncio
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable, Sequence
from functools import cached_property, partial
from typing import Any, TypeVar

from discoagent.aio import AsyncDisco
from discoagent.errors import DiscoError, InvalidRequest
from discoagent.model.datacenter import Datacenter
from discoagent.model.instance import Instance, Member

GUESSES_MAX = 64  # names without instances that a door has asked its agent for
GUESS_SECONDS = 600.0  # until the agent ends such a view
FOUND_MAX = 10_000  # names with instances that are remembered
# An answer is shared for a moment. A long one takes more work, so it is shared for longer.
SHARED_SECONDS, SHARED_SECONDS_PER_ROW, SHARED_SECONDS_MAX = 0.02, 0.0002, 1.0

T = TypeVar("T")
Name = tuple[str | None, str]  # a datacenter, or None for a failover; and a service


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
        """Return the service with exactly this name, else those that have it in another case."""
        return [name] if name in self.services else self._spellings.get(name.lower(), [])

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

    def derived(self, make: Callable[..., T], *arguments: object) -> T:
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


class Remotes:
    """Asks the agent about other datacenters. Callers with the same question share its answer."""

    def __init__(self, socket: str | None) -> None:
        self.disco = AsyncDisco(socket)
        """A client of its own, so that calls that wait for a datacenter delay no others."""
        self._shared: dict[Hashable, tuple[float, asyncio.Task[Any]]] = {}  # with when it was asked
        self._guesses: OrderedDict[Name, float] = OrderedDict()  # their last use, the oldest first
        self._found: OrderedDict[Name, None] = OrderedDict()  # the least recent first

    async def close(self) -> None:
        """End all calls and watches."""
        await self.disco.close()

    async def datacenters(self) -> list[Datacenter]:
        """Return the datacenters: the own first, then the nearest."""
        return await self._share("datacenters", self.disco.datacenters, 0.0)

    async def everything(self, dc: str, since: float = 0.0) -> Snapshot:
        """Return all instances of a datacenter, as asked for at the time `since` or later."""
        return await self._share((dc, ()), partial(self._list, dc, ()), since)

    async def find(
        self,
        dc: str,
        names: Sequence[str],
        enough: Callable[[Snapshot], object],
        since: float = 0.0,
    ) -> Snapshot:
        """Return the instances of some services if these are `enough`, else `everything`."""
        exact = await self.guess(dc, names, since)
        if exact is not None and enough(exact):
            return exact
        try:
            found = await self.everything(dc, since)
        except InvalidRequest as error:
            if exact is None or error.kind != "limit":
                raise
            return exact
        self._remember(dc, names, found)
        return found

    async def guess(
        self, dc: str | None, names: Sequence[str], since: float = 0.0
    ) -> Snapshot | None:
        """Return what `named` does; None if too many names without instances were asked for."""
        now = time.monotonic()
        while self._guesses and next(iter(self._guesses.values())) < now - GUESS_SECONDS:
            self._guesses.popitem(last=False)
        unsure = [(dc, it) for it in names if (dc, it) not in self._found]
        if len(self._guesses) + sum(it not in self._guesses for it in unsure) > GUESSES_MAX:
            return None
        for name in unsure:
            self._guesses[name] = now
            self._guesses.move_to_end(name)
        try:
            return await self.named(dc, names, since)
        except InvalidRequest:  # the agent has made no view
            for name in unsure:
                self._guesses.pop(name, None)
            raise

    async def named(self, dc: str | None, names: Sequence[str], since: float = 0.0) -> Snapshot:
        """Return the instances of services; without `dc` those of the failover of one service."""
        found = await self._share((dc, tuple(names)), partial(self._list, dc, names), since)
        self._remember(dc, names, found)
        return found

    def _remember(self, dc: str | None, names: Sequence[str], found: Snapshot) -> None:
        for name in ((dc, it) for it in names if it in found.services):
            self._guesses.pop(name, None)
            self._found[name] = None
            self._found.move_to_end(name)
            if len(self._found) > FOUND_MAX:
                self._found.popitem(last=False)

    async def _list(self, dc: str | None, names: Sequence[str]) -> Snapshot:
        asked = time.monotonic()
        found = await self.disco.list(*names, all=dc is not None, dc=dc, failover=dc is None)
        return Snapshot(found, asked, self.disco.stale, self.disco.unreachable)

    async def _share(self, key: Hashable, ask: Callable[[], Awaitable[T]], since: float) -> T:
        """Return the result of a call that began at the time `since` or later."""
        shared = self._shared.get(key)
        if shared is None or shared[0] < since:
            shared = self._shared[key] = time.monotonic(), asyncio.ensure_future(ask())
            shared[1].add_done_callback(partial(self._forget_later, key))
        result: T = await asyncio.shield(shared[1])
        return result

    def _forget_later(self, key: Hashable, task: asyncio.Task[Any]) -> None:
        def forget() -> None:
            if key in self._shared and self._shared[key][1] is task:
                del self._shared[key]

        result = None if task.cancelled() or task.exception() else task.result()
        rows = result.instances if isinstance(result, Snapshot) else ()
        task.get_loop().call_later(_shared_seconds(rows), forget)
