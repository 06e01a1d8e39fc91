"""Local health: whether this agent keeps up, and the clock on which it judges its peers.

An agent that is behind reads heartbeats late, so the silence of its peers is partly its own. If it
judged them by real time, it would dial, probe and disconnect healthy peers, which is more work for
all of them. So its clock runs slower, and every timeout of the protocol is longer by the same
factor. (Compare the local health multiplier of Lifeguard: Dadgar, Phillips, Currey, DSN 2018.)
"""

from collections import deque
from math import inf
from typing import NamedTuple

from discoagent.core.peer import NEVER
from discoagent.core.timing import TICK

DELAYS_KEPT = 8  # of the last ticks
DELAY_MIN = TICK / 2  # a shorter one is usual on any host
SLOWDOWN_MAX = 8.0  # even the busiest agent must detect a dead host
OVERLOAD_DELAY = 2 * TICK  # from which on the operator is told
OVERLOAD_ENDS = 10.0  # seconds after the last such delay


class Overload(NamedTuple):
    """The duration of an overload so far, and the longest that this agent was behind in it."""

    seconds: float
    delay: float


class WitnessedClock:
    """A clock that stands still while it is not read, and is slow while the agent is behind."""

    __slots__ = ("limit", "now", "real", "slowdown")

    def __init__(self, now: float) -> None:
        self.real = now
        self.now = now
        self.slowdown = 1.0
        self.limit = inf  # until the next tick, which reads the heartbeats

    def witness(self, now: float) -> float:
        """Advance by at most two ticks; return the real time since the last call."""
        gap = max(0.0, now - self.real)
        self.real = max(self.real, now)
        self.now = min(self.now + min(gap / self.slowdown, 2 * TICK), self.limit)
        return gap


class LocalHealth:
    """The delays of the last ticks. Times are on the shell's clock."""

    def __init__(self) -> None:
        self._delays = deque([0.0] * DELAYS_KEPT, DELAYS_KEPT)
        self._since = self._last = NEVER  # the first and the last tick of an overload
        self._worst = 0.0

    def ticked(self, delay: float, now: float) -> float:
        """Note how far the agent is behind; return the factor by which its clock is slow.

        The second longest delay counts: a single one is a pause, which the clock leaves out anyway.
        """
        self._delays.append(delay)
        lasting = sorted(self._delays)[-2]
        if min(delay, lasting) >= OVERLOAD_DELAY:
            if now - self._last > OVERLOAD_ENDS:
                self._since, self._worst = now, 0.0
            self._last, self._worst = now, max(self._worst, lasting)
        return min(1 + lasting / TICK, SLOWDOWN_MAX) if lasting > DELAY_MIN else 1.0

    def overload(self, now: float) -> Overload | None:
        """Return the extent of the overload; None if there is none."""
        if now - self._last > OVERLOAD_ENDS:
            return None
        return Overload(now - self._since, self._worst)
