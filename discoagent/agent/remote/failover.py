"""Failover: a query is answered by the first datacenter that has such instances."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from discoagent.agent.local_api.operations import ListCall
from discoagent.agent.local_api.queries import EntryQueries
from discoagent.agent.local_api.replies import Later, Quality, Reading
from discoagent.agent.remote.driver import FederationDriver
from discoagent.agent.remote.views import READABLE, Views
from discoagent.core.entry import Kind
from discoagent.datacenters.federation import NEAREST
from discoagent.datacenters.messages import ViewKey
from discoagent.datacenters.view import Condition, View
from discoagent.errors import InvalidRequest


class Failover:
    """The own datacenter comes first, then the fresh ones in their order, then the stale ones."""

    def __init__(self, driver: FederationDriver, views: Views) -> None:
        self._driver = driver
        self._federation = driver.federation
        self._views = views

    def read(
        self, later: Later, call: ListCall, local: EntryQueries, quality: Quality, then: Reading
    ) -> None:
        """Run a query for one service."""

        def ask_others() -> None:
            views = self._candidates(call)
            decided = partial(self._decided, views, call)
            self._views.after(decided, views, partial(later, partial(answer, views)))

        def answer(views: Sequence[View]) -> None:
            now = self._driver.now()
            readable = (it for kind in READABLE for it in views if it.condition(now) is kind)
            if (view := next((it for it in readable if self._has(it, call)), None)) is not None:
                then(*self._views.reading([view]))
                return
            silent = [it.key.datacenter for it in views if it.condition(now) not in READABLE]
            if by_distance and len(views) < NEAREST:  # the rest were passed over as unreachable
                known = {it.name for it in self._federation.directory.listed()}
                silent += sorted(known - {it.key.datacenter for it in views})
            then(local, lambda: {**quality(), "unreachable": silent})

        by_distance = not self._driver.settings.failover
        if by_distance:
            self._federation.want_directory(self._driver.now())
        if any(local.listed(call)):
            then(local, quality)
            # The views are held all the same: they may be needed when the WAN is down, too.
            with suppress(InvalidRequest):
                self._views.unpin(self._candidates(call))
            self._driver.wake()
        elif by_distance:
            self._driver.wait(self._views.listed(), partial(later, ask_others))
        else:
            ask_others()

    def _candidates(self, call: ListCall) -> Sequence[View]:
        names = self._driver.settings.failover or self._federation.nearest(self._driver.now())
        return self._views.pinned(ViewKey.of(it, Kind.SERVICE, call.services[0]) for it in names)

    def _decided(self, views: Sequence[View], call: ListCall, now: float) -> bool:
        """Return whether no view that is loading could change the outcome."""
        for view in views:
            condition = view.condition(now)
            if condition is Condition.LOADING:
                return False
            if condition is Condition.FRESH and self._has(view, call):
                break
        return True

    def _has(self, view: View, call: ListCall) -> bool:
        return any(self._views.reading([view])[0].listed(call))
