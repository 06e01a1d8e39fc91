"""The views of one agent as its requests use them: pin, wait, read, release."""

from collections.abc import Callable, Iterable, Sequence

from discoagent.agent.local_api.queries import EntryQueries
from discoagent.agent.local_api.replies import Quality
from discoagent.agent.local_api.rows import RowFormat
from discoagent.agent.remote import reports
from discoagent.agent.remote.driver import FederationDriver
from discoagent.agent.remote.entries import ViewEntries, ViewQueries
from discoagent.core.entry import Entry
from discoagent.core.limits import FIRST_WAIT
from discoagent.core.peer import NEVER
from discoagent.datacenters.limits import QUERY_WAIT_MAX, RESUME_WAIT, VIEWS_MAX, WATCH_WAIT_MAX
from discoagent.datacenters.messages import ViewKey
from discoagent.datacenters.view import Condition, View
from discoagent.errors import InvalidRequest

READABLE = (Condition.FRESH, Condition.STALE)


class Views:
    """The access of requests to the federation's views."""

    def __init__(self, driver: FederationDriver) -> None:
        self._driver = driver
        self._federation = driver.federation
        self._shelf = driver.federation.views
        self._now = driver.now

    def pinned(self, keys: Iterable[ViewKey]) -> Sequence[View]:
        """Return these views, held until `unpin`. Raises InvalidRequest if there is no room."""
        now = self._now()
        views: list[View] = []
        for key in keys:
            if (view := self._shelf.pin(key, now)) is None:
                self.unpin(views)
                self._driver.troubles.too_many_views()
                raise InvalidRequest(
                    f"dc: this agent's clients use {VIEWS_MAX} views of other datacenters, the "
                    "maximum: end some watches, or ask for all services at once",
                    kind="limit",
                    field="dc",
                )
            views.append(view)
            if view.date == NEVER:  # for the error, if there will be one
                self._federation.want_directory(now)
        return views

    def unpin(self, views: Iterable[View]) -> None:
        """Release views."""
        now = self._now()
        for view in views:
            self._shelf.unpin(view.key, now)

    def after(
        self, ready: Callable[[float], bool], views: Sequence[View], then: Callable[[], None]
    ) -> None:
        """Call `then`, which raises nothing, once `ready`; then release the views."""

        def go_on() -> None:
            then()
            self.unpin(views)

        try:
            self._driver.wait(ready, go_on)
        except InvalidRequest:
            self.unpin(views)
            raise

    def deadline(self, wait_ms: int) -> float:
        """Return the time until which a query may wait for pages that keep arriving."""
        return self._now() + min(wait_ms / 1000, QUERY_WAIT_MAX)

    def loaded(self, views: Sequence[View], deadline: float) -> Callable[[float], bool]:
        """Return a test of whether a query need not wait for these views any longer."""
        until = self._now() + FIRST_WAIT

        def loaded(now: float) -> bool:
            conditions = {view.condition(now) for view in views}
            if Condition.UNKNOWN in conditions:  # the error has the known names
                return now >= until or self._federation.has_directory(now)
            if Condition.LOADING in conditions:
                return False
            return now >= deadline or not self.is_fetching(views, now)

        return loaded

    def dated(self, views: Sequence[View]) -> Callable[[float], bool]:
        """The same for a watch that continues an earlier one: an error must not end it."""
        began, longest = self._now(), min(WATCH_WAIT_MAX, self._driver.settings.hide_after)

        def dated(now: float) -> bool:
            if now - began >= longest or all(view.date > NEVER for view in views):
                return True
            return now - began >= RESUME_WAIT and not self.is_fetching(views, now)

        return dated

    def is_fetching(self, views: Iterable[View], now: float) -> bool:
        """Return whether any of these views is still on its way."""
        return any(self._federation.is_fetching(view, now) for view in views)

    def after_directory(self, then: Callable[[], None]) -> None:
        """Call `then` once the directory is current, or was waited for long enough.

        Raises InvalidRequest if too many requests wait.
        """
        until = self._now() + FIRST_WAIT
        self._federation.want_directory(self._now())
        self._driver.wait(lambda now: now >= until or self._federation.has_directory(now), then)

    def check(self, views: Iterable[View]) -> None:
        """Raise the error of the first view that cannot be read."""
        now = self._now()
        for view in views:
            if view.condition(now) not in READABLE:
                raise reports.error_of(view, self._federation, now)

    # ---- reading

    def reading(self, views: Sequence[View]) -> tuple[EntryQueries, Quality]:
        """Return the queries of readable views of one datacenter, and the quality of answers."""
        dc, age = views[0].key.datacenter, self._now() - min(view.date for view in views)
        stale = age >= self._driver.settings.stale_after
        quality = {"partial": False, "datacenter": dc, "age_ms": round(age * 1000)}
        if stale:
            quality["stale_ms"] = quality["age_ms"]
        queries = ViewQueries(
            ViewEntries(views, stale=stale),
            RowFormat(dc, _hosts(views)),
            lambda _node, _state: f"no news from {dc} for {age:.1f} s",
        )
        return queries, lambda: quality

    def rows(self, dc: str) -> RowFormat:
        """Return the format of a datacenter's events, which watches of several scopes share."""

        def host(node: str, entry: Entry) -> bytes | None:
            for name in (entry.name, ""):
                view = self._shelf.tables.get(ViewKey.of(dc, entry.kind, name))
                if view is not None and (it := view.slices.get((entry.name, node))) and it.host:
                    return it.host
            return None

        return RowFormat(dc, host)


def _hosts(views: Sequence[View]) -> Callable[[str, Entry], bytes | None]:
    """Return a function for the host of an entry's node; it may be called after later changes."""
    slices = {view.key: view.slices for view in views}
    dc, only = views[0].key.datacenter, views[0].slices if len(views) == 1 else None

    def host(node: str, entry: Entry) -> bytes | None:
        of_view = slices[ViewKey.of(dc, entry.kind, entry.name)] if only is None else only
        it = of_view.get((entry.name, node))
        return (it.host or None) if it else None

    return host
