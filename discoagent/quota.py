"""Quotas: a holder may have at most as much of a resource as is free.

So a single holder gets at most half of it, two get a third each, and some is always left for a new
one. (This is the dynamic threshold of shared switch buffers: Choudhury and Hahne, 1998.) A holder
is a user or an address.
"""

from collections import Counter
from collections.abc import Hashable


class Quota[H: Hashable]:
    """A resource of `total` units, of which each holder gets at most `each`."""

    def __init__(self, total: int, each: int | None = None) -> None:
        self.total = total
        self.each = total if each is None else each
        self.taken = 0
        self._held: Counter[H] = Counter()

    def held(self, holder: H) -> int:
        """Return the number of units that a holder has."""
        return self._held.get(holder, 0)

    def allows(self, holder: H, amount: int = 1) -> bool:
        """Return whether the holder may take so many more units."""
        return self.held(holder) + amount <= min(self.each, self.total - self.taken)

    def take(self, holder: H, amount: int = 1) -> bool:
        """Give units to the holder; return False if that exceeds its share."""
        if not self.allows(holder, amount):
            return False
        self.add(holder, amount)
        return True

    def add(self, holder: H, amount: int = 1) -> None:
        """Count units that the holder has in any case; a negative amount releases units."""
        self._held[holder] += amount
        self.taken += amount
        if not self._held[holder]:
            del self._held[holder]

    def give_back(self, holder: H, amount: int = 1) -> None:
        """Release units of the holder."""
        self.add(holder, -amount)
