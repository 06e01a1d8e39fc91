"""Failover: a query is answered by the first datacenter that has such instances."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from discoagent.agent.local_api.operations import ListCall
from discoagent.agent.local_api.queries import EntryQueries
from discoagent.agent.local_api.replies import Later, Quality, Reading
from discoagent.agent.remote.driver import FederationDriver
from discoagent.agent.remote.views import READABLE, Views
from discoagent.core.entry import Kind
from discoagent.core.limits import NEAREST
from discoagent.core.peer import NEVER
from discoagent.datacenters.messages import ViewKey
from discoagent.datacenters.view import Condition, View
from discoagent.errors import InvalidRequest

UNNAMED = "*"  # stands for all other datacenters while no gateway has reported their names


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
        deadline = self._views.deadline(call.wait_ms)

        def ask_others() -> None:
            views = self._candidates(call)
            decided = partial(self._decided, views, call, deadline)
            self._views.after(decided, views, partial(later, partial(answer, views)))

        def answer(views: Sequence[View]) -> None:
            now = self._driver.now()
            readable = (it for kind in READABLE for it in views if it.condition(now) is kind)
            if (view := next((it for it in readable if self._has(it, call)), None)) is not None:
                then(*self._views.reading([view]))
                return
            silent = [it.key.datacenter for it in views if it.condition(now) not in READABLE]
            if not self._driver.settings.failover and len(views) < NEAREST:  # passed over
                known = {it.name for it in self._federation.directory.listed()}
                silent += sorted(known - {it.key.datacenter for it in views})
                if not known and self._federation.directory.date == NEVER:
                    silent = [UNNAMED]
            then(local, lambda: {**quality(), "unreachable": silent})

        if any(local.listed(call)):
            then(local, quality)
            with suppress(InvalidRequest):
                self._when_known(partial(self._hold, call))
        else:
            self._when_known(partial(later, ask_others))

    def _when_known(self, then: Callable[[], None]) -> None:
        """Call `then` once the order of the datacenters is known."""
        if self._driver.settings.failover:
            then()
        else:
            self._views.after_directory(then)

    def _hold(self, call: ListCall) -> None:
        """Fetch the views beside local instances, too: the WAN may fail before these do."""
        with suppress(InvalidRequest):
            self._views.unpin(self._candidates(call))
        self._driver.wake()

    def _candidates(self, call: ListCall) -> Sequence[View]:
        names = self._driver.settings.failover or self._federation.nearest(self._driver.now())
        return self._views.pinned(ViewKey.of(it, Kind.SERVICE, call.services[0]) for it in names)

    def _decided(self, views: Sequence[View], call: ListCall, deadline: float, now: float) -> bool:
        """Return whether no view that is loading could change the outcome.

        A slow view is waited for only if no other one has instances.
        """
        for view in views:
            condition = view.condition(now)
            if condition is Condition.LOADING:
                return False
            if condition is Condition.FRESH and self._has(view, call):
                return True
        if now >= deadline or not self._views.is_fetching(views, now):
            return True
        return any(it.condition(now) in READABLE and self._has(it, call) for it in views)

    def _has(self, view: View, call: ListCall) -> bool:
        return any(self._views.reading([view])[0].listed(call))
