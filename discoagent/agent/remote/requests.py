"""The requests of clients for other datacenters."""

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

from discoagent.agent.events.watches import OpenWatch, RemoteEntries, Watches
from discoagent.agent.findings import Finding
from discoagent.agent.local_api.operations import WatchCall
from discoagent.agent.local_api.queries import Scope
from discoagent.agent.local_api.replies import Caller, Later, Reading, Replies
from discoagent.agent.remote import reports
from discoagent.agent.remote.driver import FederationDriver
from discoagent.agent.remote.entries import ViewEntries, ViewQueries
from discoagent.agent.remote.failover import Failover
from discoagent.agent.remote.views import Views
from discoagent.core.entry import GATEWAY, Kind
from discoagent.datacenters.limits import WATCH_WAIT_MAX
from discoagent.datacenters.messages import ViewKey
from discoagent.datacenters.view import View
from discoagent.errors import DiscoError


class RemoteRequests:
    """Executes the operations that `agent/remote/datacenters.py` passes on."""

    def __init__(self, driver: FederationDriver, watches: Watches) -> None:
        self.driver = driver
        self._federation = driver.federation
        self._views = Views(driver)
        self.failover = Failover(driver, self._views)
        self._now = driver.now
        self._watches = watches

    def read(
        self,
        later: Later,
        dc: str,
        kind: Kind,
        names: Collection[str],
        then: Reading,
        *,
        wait_ms: int,
    ) -> None:
        """Run a query for these names, or all. A view that is new is waited for."""
        views = self._views.pinned(sorted({ViewKey.of(dc, kind, it) for it in names or [""]}))

        def answer() -> None:
            self._views.check(views)
            then(*self._views.reading(views))

        loaded = self._views.loaded(views, self._views.deadline(wait_ms))
        self._views.after(loaded, views, partial(later, answer))

    def watch(self, replies: Replies, caller: Caller, call: WatchCall, scope: Scope) -> None:
        """Open a watch. It fails only at its beginning, and not if it continues an earlier one."""
        watch, views = self._opened(caller, call, scope)

        def guarded(step: Callable[[], None]) -> None:
            try:
                step()
            except DiscoError as error:
                if self._watches.abandon(watch):
                    replies.fail(caller, error)

        def begin() -> None:
            if not call.resumed:
                self._views.check(views)
            self._watches.begin(watch)

        def wait() -> None:
            if call.resumed:
                ready = self._views.dated(views)
            else:
                ready = self._views.loaded(views, self._now() + WATCH_WAIT_MAX)
            self.driver.wait(ready, partial(guarded, begin))

        replies.when_ready(caller, call.wait_ms, partial(guarded, wait))

    def _opened(
        self, caller: Caller, call: WatchCall, scope: Scope
    ) -> tuple[OpenWatch, Sequence[View]]:
        dc = scope.datacenter
        groups = sorted((kind, name or "") for kind, name in scope.groups())
        views = self._views.pinned(ViewKey(dc, *group) for group in groups)
        queries = ViewQueries(ViewEntries(views, stale=False), self._views.rows(dc), lambda *_: "")
        remote = RemoteEntries(queries.rows, queries.shown, partial(self._views.unpin, views))
        name, number, asker = caller.name, caller.number, caller.asker
        try:
            watch = self._watches.open(
                name, number, scope, marked=call.caught_up, uid=asker.uid, remote=remote
            )
        except DiscoError:
            remote.release()
            raise
        for view in views:
            view.inherits |= call.resumed
        self.driver.wake()
        return watch, views

    def datacenters(self, later: Later, then: Callable[[int, list[dict[str, Any]]], None]) -> None:
        """Call `then` with the number of own gateways that answer, and the other datacenters."""

        def answer() -> None:
            now = self._now()
            answering = len(reports.answering(self._federation, now))
            then(answering, reports.datacenters(self._federation, now))

        self._views.after_directory(partial(later, answer))

    async def examine(self) -> Collection[Finding]:
        """Return the doctor's findings."""
        listed = asyncio.Event()
        self._views.after_directory(listed.set)
        await listed.wait()
        gateways = self.driver.replica.nodes_with(GATEWAY)  # without those that have left
        failover = self.driver.settings.failover
        return reports.findings(self._federation, gateways, failover, self._now())
