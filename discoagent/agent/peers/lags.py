"""Lags: a peer's changes keep arriving, but later than the heartbeats that announce them.

Heartbeats have their own connection, so they overtake the changes that queue for a narrow link. The
peer stays alive, and the sync makes progress. The only sign of the delay is the time since a
heartbeat announced a clock that this node has still not reached.
"""

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from discoagent.core.peer import NEVER
from discoagent.core.replica import Replica
from discoagent.system.troubles import UNTIL_ENDED, Troubles

LAG_SECONDS = 10.0
CAUGHT_UP_SECONDS = 5.0  # a reported lag ends below this, so that one near the limit does not flap
ARRIVING_SECONDS = 2.0  # a report begins only if changes have arrived within this time
SAMPLE_INTERVAL = 1.0
ANNOUNCEMENTS_MAX = 128  # for each peer
CHECK_LINK = (
    "a narrow link between the two hosts is one possible cause, and an overloaded host another: "
    "see `discoctl manual 'runbooks#a-slow-link'`"
)


class _Announcement(NamedTuple):
    """A clock that was announced for a peer, and when this node first sampled it."""

    clock: int
    announced_at: float


@dataclass(slots=True)
class _Lag:
    """The lag behind one peer. `announcements` has the unreached clocks, oldest first."""

    sync_position: tuple[int, ...]  # as in `Replica.missing`; it begins with incarnation and clock
    announcements: deque[_Announcement] = field(default_factory=deque)
    last_progress_at: float = NEVER
    is_reported: bool = False

    def record_and_measure(self, reached_clock: int, announced_clock: int, now: float) -> float:
        """Record both clocks; return the seconds since the oldest unreached announcement."""
        announcements = self.announcements
        while announcements and announcements[0].clock <= reached_clock:
            announcements.popleft()
        # The announced clock falls if the peer denies a clock that another node has claimed for it.
        while announcements and announcements[-1].clock > announced_clock:
            announcements.pop()
        if not announcements or announcements[-1].clock < announced_clock:
            if len(announcements) >= ANNOUNCEMENTS_MAX:  # thinning can only underestimate the lag
                announcements = self.announcements = deque(list(announcements)[::2])
            announcements.append(_Announcement(announced_clock, now))
        return now - announcements[0].announced_at


class Lags:
    """Measures how far this node is behind each peer, and reports a long lag."""

    def __init__(self, replica: Replica, now: Callable[[], float], stall_seconds: float) -> None:
        """After `stall_seconds` without progress, the report of a stall replaces that of a lag."""
        self._replica = replica
        self._stall_seconds = stall_seconds
        self._lag_by_node: dict[str, _Lag] = {}
        self._next_sample_at = NEVER
        self._troubles = Troubles("lag", lasts=UNTIL_ENDED, now=now)

    def check(self, missing: Mapping[str, tuple[int, ...]], now: float, *, paused: bool) -> None:
        """Sample the lags, and begin or end their reports.

        `missing` is the result of `Replica.missing`. `paused` is true if this agent has just not
        run for a while.
        """
        if not (missing or self._lag_by_node):
            return
        for node, lag in list(self._lag_by_node.items()):
            position = missing.get(node)
            if position is None or position[0] != lag.sync_position[0]:
                self._end_report(
                    node, self._lag_by_node.pop(node), caught_up=self._has_caught_up(node, lag)
                )
            elif paused and not lag.is_reported:  # our own pause has caused the delay
                del self._lag_by_node[node]
        if now >= self._next_sample_at:
            self._next_sample_at = now + SAMPLE_INTERVAL
            for node, position in missing.items():
                self._sample(node, position, now)

    def is_reported(self, node: str) -> bool:
        """Return whether a lag behind this peer is reported."""
        return node in self._lag_by_node and self._lag_by_node[node].is_reported

    def close(self) -> None:
        """End the `doctor` findings about lags."""
        self._troubles.clear()

    def _sample(self, node: str, position: tuple[int, ...], now: float) -> None:
        lag = self._lag_by_node.setdefault(node, _Lag(position))
        if position != lag.sync_position:
            lag.sync_position, lag.last_progress_at = position, now
        seconds = lag.record_and_measure(position[1], self._replica.goal(node), now)
        idle = now - lag.last_progress_at
        if seconds < CAUGHT_UP_SECONDS:
            self._end_report(node, lag, caught_up=True)
        elif idle >= self._stall_seconds:
            lag.is_reported = False
            self._troubles.end(node)
        elif lag.is_reported or (seconds >= LAG_SECONDS and idle <= ARRIVING_SECONDS):
            lag.is_reported = True
            text = (
                f"the changes of {node} arrive, but this node is {seconds:.0f} s behind them, so "
                "the instances of that node may be out of date here"
            )
            self._troubles.report(node, text, CHECK_LINK, peer=node)

    def _has_caught_up(self, node: str, lag: _Lag) -> bool:
        """Return False if the sync has ended because the peer is gone, restarted or quarantined."""
        found = self._replica.progress(node)
        return found is not None and found.incarnation == lag.sync_position[0] and not found.lacking

    def _end_report(self, node: str, lag: _Lag, *, caught_up: bool) -> None:
        lag.is_reported = False
        if caught_up:
            text = f"this node has caught up with the changes of {node}"
        else:
            text = f"this node no longer waits for the delayed changes of {node}"
        self._troubles.end(node, text, peer=node)
