"""Local health: whether this agent keeps up, and the protocol clock, on which it judges its peers.

An agent that is behind reads heartbeats late, so the silence of its peers is partly its own.
(Compare the local health multiplier of Lifeguard: Dadgar, Phillips, Currey, DSN 2018.)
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


class ProtocolClock:
    """A clock that stands still while it is not read, and is slow while the agent is behind."""

    __slots__ = ("now", "now_real", "slowdown", "stops_at")

    def __init__(self, now: float) -> None:
        self.now_real = now
        self.now = now
        self.slowdown = 1.0
        self.stops_at = inf  # until the next tick, which reads the heartbeats

    def advance(self, now: float) -> float:
        """Advance by at most two ticks; return the real time since the last call."""
        gap = max(0.0, now - self.now_real)
        self.now_real = max(self.now_real, now)
        self.now = min(self.now + min(gap / self.slowdown, 2 * TICK), self.stops_at)
        return gap


class LocalHealth:
    """The delays of the last ticks. Times are on the shell's clock."""

    def __init__(self) -> None:
        self._tick_delays = deque([0.0] * DELAYS_KEPT, DELAYS_KEPT)
        self._overload_began_real = self._overload_seen_real = NEVER
        self._worst_delay = 0.0

    def on_tick(self, delay: float, now: float) -> float:
        """Note how far the agent is behind; return the factor by which its clock is slow.

        The second longest delay counts: a single one is a pause, which the clock leaves out anyway.
        """
        self._tick_delays.append(delay)
        lasting = sorted(self._tick_delays)[-2]
        if min(delay, lasting) >= OVERLOAD_DELAY:
            if now - self._overload_seen_real > OVERLOAD_ENDS:
                self._overload_began_real, self._worst_delay = now, 0.0
            self._overload_seen_real, self._worst_delay = now, max(self._worst_delay, lasting)
        return min(1 + lasting / TICK, SLOWDOWN_MAX) if lasting > DELAY_MIN else 1.0

    def overload(self, now: float) -> Overload | None:
        """Return the extent of the overload; None if there is none."""
        if now - self._overload_seen_real > OVERLOAD_ENDS:
            return None
        return Overload(now - self._overload_began_real, self._worst_delay)
