"""Batching of presence changes: busy hosts share one rate of pushes."""

from collections import OrderedDict
from math import inf

from discoagent.core.entry import Cause, CauseWord, Entry, Kind
from discoagent.core.ring import weight_of

PUSHES_PER_SECOND = 40  # of all busy hosts together, unless that needs more than the longest pause
PAUSE_MAX = 1.0  # seconds
BUSY_SECONDS = 1.5  # for which a push makes a peer count as busy
QUIET_PEERS_MAX = 2  # with so few busy peers, nothing is held back
HELD_BYTES_MAX = 128 * 1024  # a larger batch saves nothing

assert BUSY_SECONDS > PAUSE_MAX, "a peer must count as busy during its own pause"


class PresenceBatching:
    """Decides how long this node's unpushed steps may wait. Times are on the shell's clock."""

    def __init__(self) -> None:
        self._busy: OrderedDict[str, float] = OrderedDict()  # each peer's last push, oldest first
        self._pushed_real = -inf
        self._steps = 0  # since then, and only those that may wait
        self._bytes = 0
        self._topics: set[str] = set()

    def heard(self, node: str, now: float) -> None:
        """Record that a peer has pushed a presence change."""
        self._busy[node] = now
        self._busy.move_to_end(node)
        self._drop_idle_peers(now)

    def stepped(self, entry: Entry, cause: Cause) -> None:
        """Record that this node has added, changed or removed an entry."""
        if entry.kind is Kind.PRESENCE and not _is_urgent(entry.name, cause):
            self._steps += 1
            self._bytes += weight_of(entry, cause)
            self._topics.add(entry.name)

    def has_held_change(self, topic: str) -> bool:
        """Return whether a change of this topic may be waiting."""
        return topic in self._topics

    def release(self) -> None:
        """Make the steps so far due at once."""
        self._steps = self._bytes = 0
        self._topics.clear()

    def pushed(self, now: float) -> None:
        """Record that all steps were pushed, which begins the next pause."""
        self._pushed_real = now
        self.release()

    def pause(self, now: float) -> float:
        """Return the minimum interval between two pushes of presence changes, in seconds."""
        self._drop_idle_peers(now)
        busy = len(self._busy)
        return 0.0 if busy <= QUIET_PEERS_MAX else min(busy / PUSHES_PER_SECOND, PAUSE_MAX)

    def delay(self, unpushed: int, now: float) -> float:
        """Return the seconds for which so many unpushed steps should still wait.

        A step that `stepped` has not counted is urgent, and takes the others with it.
        """
        if unpushed > self._steps or self._bytes > HELD_BYTES_MAX:
            return 0.0
        return max(0.0, self._pushed_real + self.pause(now) - now)

    def _drop_idle_peers(self, now: float) -> None:
        busy = self._busy
        while busy and next(iter(busy.values())) < now - BUSY_SECONDS:
            busy.popitem(last=False)


def _is_urgent(topic: str, cause: Cause) -> bool:
    """Return whether a process has ended, or a worker of Django Channels has come or gone."""
    return routes_jobs(topic) or cause.word.startswith(CauseWord.EXIT)


def routes_jobs(topic: str) -> bool:
    """Return whether the topic lists the workers of Django Channels.

    The channel layer routes jobs by that topic, so a late change would lose jobs. The topic is
    recognised by its name, because clients cannot flag a change as urgent.
    """
    return topic.endswith(":readers") and topic.startswith("channels:")
