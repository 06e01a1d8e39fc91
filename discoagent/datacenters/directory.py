"""The directory: the other datacenters, as the gateways of this mesh report them."""

from collections.abc import Iterable
from math import inf
from typing import NamedTuple

from discoagent.core.peer import NEVER
from discoagent.datacenters.messages import Remote

NOTICEABLE = 0.1  # of a round trip, and at least:
NOTICEABLE_SECONDS = 0.002


class Listed(NamedTuple):
    """A remote datacenter. `heard` is the time of its last answer to any gateway."""

    name: str
    round_trip: float | None
    heard: float
    answering: int
    addresses: int
    error: str


class Directory:
    """The last report of each gateway. `date` is that of the newest."""

    def __init__(self) -> None:
        self.date = NEVER
        self._reports: dict[str, tuple[float, tuple[Remote, ...]]] = {}
        self._ranks: dict[str, float] = {}
        self._listed: list[Listed] | None = None

    def report(self, gateway: str, remotes: tuple[Remote, ...], at: float, life: float) -> None:
        """Store a report; those that are older than it by `life` are dropped."""
        self.date = max(self.date, at)
        self._reports[gateway] = at, remotes
        self._reports = {name: it for name, it in self._reports.items() if it[0] > self.date - life}
        self._listed = None

    def presume(self, names: Iterable[str]) -> None:
        """List these datacenters as never heard, until the first report replaces them."""
        if self.date == NEVER:
            self._reports = {"": (NEVER, tuple(Remote(it, None, None, 0, 0) for it in names))}
            self._listed = None

    def is_complete(self, gateway: str, since: float) -> bool:
        """Return whether a gateway has reported after this time, and was no longer connecting.

        While it connects, it has neither an answer nor an error for an address.
        """
        at, remotes = self._reports.get(gateway, (NEVER, ()))
        return at > since and all(it.error or it.answering >= it.addresses for it in remotes)

    def listed(self) -> list[Listed]:
        """Return the datacenters, the nearest first."""
        if self._listed is None:
            seen: dict[str, list[Listed]] = {}
            for gateway, (at, remotes) in sorted(self._reports.items()):
                for it in remotes:
                    heard = NEVER if it.heard is None else at - it.heard
                    error = it.error and f"gateway {gateway}: {it.error}"
                    row = Listed(it.name, it.round_trip, heard, it.answering, it.addresses, error)
                    seen.setdefault(it.name, []).append(row)
            rows = list(map(_best, seen.values()))
            self._ranks = {it.name: self._rank(it) for it in rows}
            self._listed = sorted(rows, key=lambda it: (self._ranks[it.name], it.name))
        return self._listed

    def _rank(self, row: Listed) -> float:
        """Return a round trip without its jitter, so that failover does not swing between two."""
        now, before = inf if row.round_trip is None else row.round_trip, self._ranks.get(row.name)
        if before is None or before == inf:
            return now
        return now if abs(now - before) > max(NOTICEABLE * before, NOTICEABLE_SECONDS) else before


def _best(reports: Iterable[Listed]) -> Listed:
    rows = list(reports)
    return Listed(
        rows[0].name,
        min((it.round_trip for it in rows if it.round_trip is not None), default=None),
        max(it.heard for it in rows),
        max(it.answering for it in rows),
        max(it.addresses for it in rows),
        next((it.error for it in rows if it.error), ""),
    )
