"""Which Hellos go out before the first Welcome.

Each of them is answered with all members, which is costly in a large cluster. So only few are sent,
but as many connections are made as later. Those that succeed show which former peers are alive.
"""

from collections.abc import Collection
from itertools import islice
from math import inf

from discoagent.core.limits import GREETINGS_IN_FLIGHT

FIRST_HELLOS = 3
ALL_AT_ONCE = 8  # up to so many endpoints are greeted together
WIDEN_AFTER = 0.5  # seconds without a connection after which twice as many may be under way
WIDEN_CONNECTED_AFTER = 2.0  # the same while one of them has a connection: its answer is near


class FirstHellos:
    """Chooses among the `waiting` endpoints; `asked` are those whose Hello has no answer yet."""

    def __init__(self, waiting: Collection[str], asked: Collection[str]) -> None:
        self._waiting, self._asked = waiting, asked
        self._window = FIRST_HELLOS
        self._narrow_since = inf
        self._connecting: set[str] = set()
        self._connected: dict[str, None] = {}

    def link_up(self, endpoint: str) -> None:
        """Note a connection."""
        self._connected[endpoint] = None

    def link_down(self, endpoint: str) -> None:
        """Note the end of a connection."""
        self._connected.pop(endpoint, None)

    def is_connected(self, endpoint: str) -> bool:
        """Return whether there is a connection to this endpoint."""
        return endpoint in self._connected

    def next(self) -> str | None:
        """Return the endpoint that gets a Hello now, if any."""
        if self._lists_are_short():
            return next(iter(self._waiting), None)
        if self._answers_near() < FIRST_HELLOS and len(self._asked) < GREETINGS_IN_FLIGHT:
            for endpoint in self._connected:
                if endpoint in self._waiting:
                    return endpoint
        return next(iter(self._waiting), None) if len(self._asked) < self._window else None

    def allows_in_return(self, pending: int) -> bool:
        """Return whether a peer that greeted us gets a Hello while `pending` such ones have one."""
        return pending < FIRST_HELLOS or self._lists_are_short()

    def to_connect(self) -> list[str]:
        """Return the endpoints to connect to ahead of their Hellos."""
        self._connecting = {it for it in self._connecting if it in self._waiting}
        room = max(0, GREETINGS_IN_FLIGHT - len(self._asked) - len(self._connecting))
        new = list(islice((it for it in self._waiting if it not in self._connecting), room))
        self._connecting.update(new)
        return new

    def tick(self, now: float) -> None:
        """Widen the window if it has held Hellos back for a while."""
        if not self._waiting:
            self._narrow_since = inf
            return
        self._narrow_since = min(self._narrow_since, now)
        patience = WIDEN_CONNECTED_AFTER if self._answers_near() else WIDEN_AFTER
        if now - self._narrow_since >= patience:
            self._window, self._narrow_since = min(2 * self._window, GREETINGS_IN_FLIGHT), now

    def _lists_are_short(self) -> bool:
        return len(self._waiting) + len(self._asked) <= ALL_AT_ONCE

    def _answers_near(self) -> int:
        return sum(it in self._connected for it in self._asked)
