"""Lags: a peer's changes keep arriving, but later than the heartbeats that announce them.

Heartbeats have their own connection, so they overtake changes that queue for a narrow link. The
peer stays alive and the sync makes progress, so only the age of an unreached clock shows the delay.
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
ARRIVING_SECONDS = 2.0  # a lag is reported only this soon after progress
SAMPLE_INTERVAL = 1.0
GOALS_MAX = 128  # for each peer
CHECK_LINK = (
    "a narrow link between the two hosts is one possible cause, and an overloaded host another: "
    "see `discoctl manual 'runbooks#a-slow-link'`"
)


class _Goal(NamedTuple):
    clock: int
    announced_at: float


@dataclass(slots=True)
class _Lag:
    """The clocks of one peer that are not reached yet, oldest first."""

    position: tuple[int, ...]
    goals: deque[_Goal] = field(default_factory=deque)
    progressed_at: float = NEVER
    is_reported: bool = False

    def update(self, clock: int, goal: int, now: float) -> float:
        """Take the reached and the announced clock; return the age of the oldest unreached one."""
        goals = self.goals
        while goals and goals[0].clock <= clock:
            goals.popleft()
        while goals and goals[-1].clock > goal:  # the owner has denied another node's claim
            goals.pop()
        if not goals or goals[-1].clock < goal:
            if len(goals) >= GOALS_MAX:  # with fewer samples the lag can only be underestimated
                goals = self.goals = deque(list(goals)[::2])
            goals.append(_Goal(goal, now))
        return now - goals[0].announced_at


class Lags:
    """Measures how far this node is behind each peer, and reports a long lag."""

    def __init__(self, replica: Replica, now: Callable[[], float], stall_seconds: float) -> None:
        """After `stall_seconds` without progress, the report of a stall replaces that of a lag."""
        self._replica = replica
        self._stall_seconds = stall_seconds
        self._lags: dict[str, _Lag] = {}
        self._sample_at = NEVER
        self._troubles = Troubles("lag", lasts=UNTIL_ENDED, now=now)

    def check(self, missing: Mapping[str, tuple[int, ...]], now: float, *, paused: bool) -> None:
        """Follow the positions of `Replica.missing`. `paused`: this agent has just been paused."""
        if not (missing or self._lags):
            return
        for node, lag in list(self._lags.items()):
            position = missing.get(node)
            if position is None or position[0] != lag.position[0]:
                self._end(node, self._lags.pop(node), caught_up=self._has_caught_up(node, lag))
            elif paused and not lag.is_reported:  # the delay says nothing about the peer
                del self._lags[node]
        if now >= self._sample_at:
            self._sample_at = now + SAMPLE_INTERVAL
            for node, position in missing.items():
                self._sample(node, position, now)

    def is_reported(self, node: str) -> bool:
        """Return whether a lag behind this peer is reported."""
        return node in self._lags and self._lags[node].is_reported

    def close(self) -> None:
        """Withdraw the reports."""
        self._troubles.clear()

    def _sample(self, node: str, position: tuple[int, ...], now: float) -> None:
        lag = self._lags.setdefault(node, _Lag(position))
        if position != lag.position:
            lag.position, lag.progressed_at = position, now
        seconds = lag.update(position[1], self._replica.goal(node), now)
        idle = now - lag.progressed_at
        if seconds < CAUGHT_UP_SECONDS:
            self._end(node, lag, caught_up=True)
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
        return found is not None and found.incarnation == lag.position[0] and not found.lacking

    def _end(self, node: str, lag: _Lag, *, caught_up: bool) -> None:
        lag.is_reported = False
        if caught_up:
            text = f"this node has caught up with the changes of {node}"
        else:
            text = f"this node no longer waits for the delayed changes of {node}"
        self._troubles.end(node, text, peer=node)
