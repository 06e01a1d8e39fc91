"""Tells the names of present and former services from those that no service has had."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from discoagent.agent.context import Context
from discoagent.agent.local_api.spellings import Spellings
from discoagent.core.effects import EntryEvent
from discoagent.core.entry import Kind
from discoagent.errors import DiscoError

FORMER_MAX = 20_000  # the names that have ended last
RETRY_SECONDS = 60.0  # after the log could not be read


class KnownServices:
    """The catalog, and the former services once a report has needed them."""

    def __init__(
        self,
        context: Context,
        spellings: Spellings,
        logged_services: Callable[[], Awaitable[Iterable[str]]],
    ) -> None:
        """`logged_services` reads the names in the event log, the oldest first."""
        self._context, self._spellings, self._logged_services = context, spellings, logged_services
        self._replica = context.driver.replica
        self._former: dict[str, str] = {}  # by name in lower case
        self._has_read: asyncio.Future[None] | None = None

    def exists(self, name: str) -> bool:
        """Return whether a service has exactly this name now."""
        return bool(self._replica.some(Kind.SERVICE, name, None, 1))

    def named(self, name: str) -> str | None:
        """Return the service that has or had a name in any case, as DNS and Consul ignore case."""
        if self.exists(name):
            return name
        if self._context.readiness.ready:  # until then each call would read the whole catalog
            others = filter(self.exists, self._spellings.of([name], is_ready=True))
            if found := min(others, default=None):
                return found
        return self._former.get(name.lower())

    def read_former(self) -> asyncio.Future[None] | None:
        """Begin to know the former services; return a future while the log is being read."""
        if self._has_read is None and self._context.readiness.ready:
            self._has_read = self._context.loop.create_future()
            self._context.driver.publish_to(self._follow)
            self._context.lifecycle.spawn(self._read(self._has_read))
        return None if self._has_read is None or self._has_read.done() else self._has_read

    async def _read(self, has_read: asyncio.Future[None]) -> None:
        is_complete = await self._try_reading()
        has_read.set_result(None)
        while not is_complete:
            await asyncio.sleep(RETRY_SECONDS)
            is_complete = await self._try_reading()

    async def _try_reading(self) -> bool:
        try:
            self._remember(await self._logged_services())
        except DiscoError, RuntimeError:  # the disk stalls, or no thread can be started
            return False
        return True

    def _follow(self, events: list[EntryEvent]) -> None:
        ended = (it.before for it in events if it.entry is None)
        self._remember(it.name for it in ended if it is not None and it.kind is Kind.SERVICE)

    def _remember(self, services: Iterable[str]) -> None:
        for name in services:
            self._former.pop(name.lower(), None)
            self._former[name.lower()] = name
            if len(self._former) > FORMER_MAX:
                del self._former[next(iter(self._former))]
