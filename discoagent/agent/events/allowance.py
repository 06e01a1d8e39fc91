"""A token bucket for optional work that should stop entirely under sustained overload. Pure."""

from math import inf


class Allowance:
    """Permits `rate` units a second, and `burst` at once."""

    def __init__(self, rate: float, burst: float) -> None:
        self._rate, self._burst = rate, burst
        self._left, self._updated = burst, -inf

    def spend(self, amount: int, now: float) -> bool:
        """Return whether the amount fits. If not, it empties the bucket, but leaves no debt."""
        left = min(self._burst, self._left + (now - self._updated) * self._rate)
        self._left, self._updated = max(left - amount, 0.0), now
        return amount <= left
