"""The watches that wake blocking queries for other datacenters."""

import asyncio
import time
from contextlib import suppress

from discoagent.aio import AsyncDisco
from discoagent.errors import DiscoError
from discoagent.model.instance import Event

SERVICE_WATCHES_MAX = 200  # further services share the watch of their whole datacenter
LINGER_SECONDS = 5.0  # of a watch after its last query: a client asks again at once
RETRY_SECONDS = 1.0  # after the agent has refused a watch


class _Watch:
    """A watch of one service or of all, and the queries that wait for its events."""

    def __init__(self, disco: AsyncDisco, dc: str, service: str | None) -> None:
        self.changed = 0.0
        """The time of the last event."""
        self.waiting: dict[str | None, set[asyncio.Future[None]]] = {}  # by name in lower case
        self.ending: asyncio.TimerHandle | None = None
        self.task = asyncio.create_task(self._run(disco, dc, [service] if service else []))

    def wake(self, event: Event | None = None) -> None:
        """Wake the queries that an event concerns, or all."""
        self.changed = time.monotonic()
        about = event and event.cause != "dc-unreachable" and (event.instance or event.before)
        for key in (about.service.lower(), None) if about else self.waiting:
            for woken in self.waiting.get(key, ()):
                if not woken.done():
                    woken.set_result(None)

    async def _run(self, disco: AsyncDisco, dc: str, services: list[str]) -> None:
        while True:
            with suppress(DiscoError):
                async with disco.watch(*services, dc=dc) as events:
                    synced = False
                    async for event in events:
                        synced = synced or event.kind == "synced"
                        if synced:
                            self.wake(event)
            self.wake()  # without a watch the queries poll
            await asyncio.sleep(RETRY_SECONDS)


class RemoteChanges:
    """Waits for changes. Only a service that has instances gets a watch of its own."""

    def __init__(self, disco: AsyncDisco) -> None:
        self.closed = False
        self._disco = disco
        self._watches: dict[tuple[str, str | None], _Watch] = {}

    def close(self) -> None:
        """End all watches, and all calls of `wait`."""
        self.closed = True
        for watch in self._watches.values():
            watch.task.cancel()
            watch.wake()

    async def wait(
        self, dc: str, service: str | None, since: float, seconds: float, *, exists: bool
    ) -> float:
        """Wait until a service, or any, may have changed after the time `since`.

        Returns: the time of the last event; an answer that was asked for later includes it.
        """
        if self.closed:
            return since
        scope = dc, service
        if not exists or (scope not in self._watches and len(self._watches) >= SERVICE_WATCHES_MAX):
            scope = dc, None
        watch = self._watches.get(scope) or _Watch(self._disco, *scope)
        self._watches[scope] = watch
        if watch.changed > since:
            return watch.changed
        if watch.ending is not None:
            watch.ending.cancel()
        loop, key = asyncio.get_running_loop(), service and service.lower()
        woken = loop.create_future()
        watch.waiting.setdefault(key, set()).add(woken)
        try:
            await asyncio.wait([woken], timeout=seconds)
        finally:
            watch.waiting[key].remove(woken)
            if not watch.waiting[key]:
                del watch.waiting[key]
            if not watch.waiting:
                watch.ending = loop.call_later(LINGER_SECONDS, self._end, scope)
        return watch.changed

    def _end(self, scope: tuple[str, str | None]) -> None:
        self._watches.pop(scope).task.cancel()
