"""Load shedding for pushes that arrive faster than the agent can apply them.

The ROUTER's queues are unlimited (see `sockets.py`), so they would grow for as long as an overload
lasts. Instead, the pushes of a connection that is seconds behind are dropped undecoded. The sync
then pulls their net change at the agent's own pace.

The ROUTER serves its connections in turn, so a quiet peer does not fall behind beside a busy one.

Messages that are still queued when their connection ends count for the next connection with that
descriptor. They are dropped if that one is behind, and it seems to have so many bytes less waiting.
"""

from collections.abc import Callable, Mapping

AGE_MAX = 2.0  # seconds for which a message may wait
BYTES_MIN = 512 * 1024  # a smaller backlog is applied however old it is, which keeps each event

Progress = Mapping[int, tuple[int, int]]
"""The bytes that have arrived and those that were read, by the descriptor of each connection."""


class Backlog:
    """Finds the connections that are behind. It measures only while the socket never runs empty."""

    def __init__(self, measure: Callable[[], Progress]) -> None:
        self._measure = measure
        self._check_at: float | None = None
        self._arrived: dict[int, int] = {}  # at the last check
        self._behind: set[int] = set()

    def is_behind(self, descriptor: int, now: float) -> bool:
        """Return whether the pushes of a connection should be dropped. Call it for each message."""
        if self._check_at is None:
            self._check_at = now + AGE_MAX / 4
        elif now >= self._check_at:
            self._check_at = now + AGE_MAX
            self._check()
        return descriptor in self._behind

    def emptied(self) -> None:
        """Process that the socket has no further message."""
        self._check_at = None
        self._arrived.clear()
        self._behind.clear()

    def _check(self) -> None:
        progress = self._measure()
        late = {
            descriptor: arrived - read
            for descriptor, (arrived, read) in progress.items()
            if read < self._arrived.get(descriptor, 0)
        }
        self._behind = set(late) if sum(late.values()) >= BYTES_MIN else set()
        self._arrived = {descriptor: arrived for descriptor, (arrived, _) in progress.items()}
