"""Grace periods of keys that have lost their last meta. Pure; `now` is monotonic seconds."""

import math
from collections import OrderedDict


class GracePeriods[K, V]:
    """Keeps a value for each key until its period ends or is cancelled."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        # All periods are equally long, so they end in insertion order.
        self._periods: OrderedDict[K, tuple[float, V]] = OrderedDict()
        self._resumed_at: float | None = -math.inf  # None while suspended

    def start(self, key: K, value: V, now: float) -> None:
        """Start a period for a key that has none."""
        self._periods[key] = now, value

    def cancel(self, key: K) -> V | None:
        """Cancel a key's period and return its value, or None if it has no period."""
        period = self._periods.pop(key, None)
        return None if period is None else period[1]

    def suspend(self) -> None:
        """End no period until `resume`, because the return of a key would go unnoticed."""
        self._resumed_at = None

    def resume(self, now: float) -> None:
        """Restart all periods in full, if they are suspended."""
        if self._resumed_at is None:
            self._resumed_at = now

    def deadline(self) -> float | None:
        """Return when the next period ends, or None if none is running."""
        if not self._periods or self._resumed_at is None:
            return None
        started_at, _ = next(iter(self._periods.values()))
        return max(started_at, self._resumed_at) + self.seconds

    def expire(self, now: float, limit: float = math.inf) -> dict[K, V]:
        """Remove and return at most `limit` keys whose periods have ended, oldest first."""
        ended: dict[K, V] = {}
        while len(ended) < limit and (end := self.deadline()) is not None and end <= now:
            key, (_, value) = self._periods.popitem(last=False)
            ended[key] = value
        return ended
