"""The requests about lookups, and the counts that a door or a template sends in batches. Pure."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import batched, chain
from typing import Any

from discoagent.api.protocol import LOOKUP_REPORT_ROWS
from discoagent.client.session import Call
from discoagent.core.names import is_name
from discoagent.model.instance import rfc3339
from discoagent.model.lookups import UNKNOWN, Lookup, Lookups, Via

UNKNOWN_NAMES_MAX = 100  # in one batch; further ones are counted without their names


def lookups_call(services: Iterable[str] = (), *, unknown_names: bool = False) -> Call[Lookups]:
    """Ask for the counts of some services, or of all."""

    def read(pages: list[Any], body: Any) -> Lookups:
        found = list(map(_lookup_of, sorted(chain.from_iterable(pages))))
        return {"node": body["node"], "since": rfc3339(body["since_ms"]), "lookups": found}

    return Call("lookups", {"services": list(services), "unknown_names": unknown_names}, read)


def unsorted_lookups_call() -> Call[Iterator[Lookup]]:
    """Ask for all counts, of which each is unpacked as it is read."""
    return Call("lookups", {}, lambda pages, _: map(_lookup_of, chain.from_iterable(pages)))


def _lookup_of(row: list[Any]) -> Lookup:
    """Return a row of the agent's answer as users get it."""
    service, via, caller, count, found_none, last_ms, following, is_unknown = row[:8]
    return {
        "service": service,
        "via": via,
        "caller": caller,
        "lookups": count,
        "found_none": found_none,
        "last": rfc3339(last_ms) if last_ms else None,
        "following": following,
        "unknown": is_unknown,
    }


class LookupBatch:
    """The lookups since the last report, and the present followers."""

    def __init__(
        self,
        is_known: Callable[[str], bool] = lambda _: True,
        on_change: Callable[[], None] = lambda: None,
    ) -> None:
        """`is_known`: whether a service has or had a name. `on_change`: a report is due."""
        self._is_known, self._on_change = is_known, on_change
        self._counts: dict[tuple[str, bool], int] = {}
        self._unknown_names = 0
        self._following = Counter[str]()
        self._reported: dict[str, int] = {}  # the followers that the agent has
        self._has_new_followers = False

    def likeliest(self, names: Iterable[str]) -> str:
        """Return the first of the services that an ambiguous name may mean, a known one if any."""
        candidates = list(names)
        return next(filter(self._is_known, candidates), candidates[0])

    def count(self, service: str, found: bool) -> None:  # noqa: FBT001 - each cached answer calls it
        """Count an answer. `found`: it had a usable instance."""
        key = service, found
        if key not in self._counts:
            is_unknown = not found and not self._is_known(service)
            self._unknown_names += is_unknown
            if (is_unknown and self._unknown_names > UNKNOWN_NAMES_MAX) or not is_name(service):
                key = UNKNOWN, False
            self._counts.setdefault(key, 0)
            self._on_change()
        self._counts[key] += 1

    def follow(self, service: str, step: int) -> None:
        """Add a follower of a service, or with -1 remove one."""
        service = service if is_name(service) else UNKNOWN
        self._following[service] += step
        if not self._following[service]:
            del self._following[service]
        self._has_new_followers = True
        self._on_change()

    def reports(self, via: Via, *, is_first: bool) -> Iterator[Call[None]]:
        """Take the counts, and yield the requests that report them.

        `is_first`: the connection has had no report, so the agent has none of the followers.
        """
        counts, self._counts, self._unknown_names = self._counts, {}, 0
        names = {service for service, _ in counts}
        if is_first or self._has_new_followers:
            before, self._reported = {} if is_first else self._reported, dict(self._following)
            names.update(service for service, _ in before.items() ^ self._reported.items())
            self._has_new_followers = False
        following = self._reported
        rows = (
            (it, counts.get((it, True), 0), counts.get((it, False), 0), following.get(it, 0))
            for it in names
        )
        empty = [()] if is_first else []  # tells the agent that this process is a door
        for some in batched(rows, LOOKUP_REPORT_ROWS, strict=False) if names else empty:
            yield Call("report-lookups", {"via": via, "rows": some}, lambda *_: None)
