"""Which Hellos go out before the first Welcome, and which endpoints are connected ahead."""

from collections.abc import Collection
from itertools import islice
from math import inf

from discoagent.core.limits import GREETINGS_IN_FLIGHT

FIRST_HELLOS = 3
ALL_AT_ONCE = 8  # up to so many endpoints are greeted together
WIDEN_AFTER = 0.5  # seconds without a connection after which twice as many may be under way
WIDEN_CONNECTED_AFTER = 2.0  # the same while one of them has a connection: its answer is near


class FirstHellos:
    """Chooses among the `queued` endpoints; `pending` are those whose Hello has no answer yet."""

    def __init__(self, queued: Collection[str], pending: Collection[str]) -> None:
        self._queued, self._pending = queued, pending
        self._pending_max = FIRST_HELLOS
        self._held_back_since = inf
        self._connecting: set[str] = set()
        self._connected: dict[str, None] = {}

    def on_link_up(self, endpoint: str) -> None:
        """Note a connection."""
        self._connected[endpoint] = None

    def on_link_down(self, endpoint: str) -> None:
        """Note the end of a connection."""
        self._connected.pop(endpoint, None)

    def is_connected(self, endpoint: str) -> bool:
        """Return whether there is a connection to this endpoint."""
        return endpoint in self._connected

    def next_endpoint(self) -> str | None:
        """Return the endpoint that gets a Hello now, if any."""
        if self._has_few_endpoints():
            return next(iter(self._queued), None)
        if self._count_reached() < FIRST_HELLOS and len(self._pending) < GREETINGS_IN_FLIGHT:
            for endpoint in self._connected:
                if endpoint in self._queued:
                    return endpoint
        return next(iter(self._queued), None) if len(self._pending) < self._pending_max else None

    def allows_in_return(self, pending: int) -> bool:
        """Return whether a peer that greeted us gets a Hello while `pending` such ones have one."""
        return pending < FIRST_HELLOS or self._has_few_endpoints()

    def endpoints_to_connect(self) -> list[str]:
        """Return the endpoints to connect to ahead of their Hellos."""
        self._connecting = {it for it in self._connecting if it in self._queued}
        room = max(0, GREETINGS_IN_FLIGHT - len(self._pending) - len(self._connecting))
        new = list(islice((it for it in self._queued if it not in self._connecting), room))
        self._connecting.update(new)
        return new

    def tick(self, now: float) -> None:
        """Widen the window if it has held Hellos back for a while."""
        if not self._queued:
            self._held_back_since = inf
            return
        self._held_back_since = min(self._held_back_since, now)
        patience = WIDEN_CONNECTED_AFTER if self._count_reached() else WIDEN_AFTER
        if now - self._held_back_since >= patience:
            self._pending_max = min(2 * self._pending_max, GREETINGS_IN_FLIGHT)
            self._held_back_since = now

    def _has_few_endpoints(self) -> bool:
        return len(self._queued) + len(self._pending) <= ALL_AT_ONCE

    def _count_reached(self) -> int:
        """Return how many of the pending Hellos have a connection."""
        return sum(it in self._connected for it in self._pending)
