"""Decides whether this agent stores the events of presence.

They serve only a topic watch that resumes on the same agent: `history`, `why` and `at` never show
them. So an agent stores them from its first topic watch until `history.days` after its last one.
"""

from collections.abc import Callable

from discoagent.agent.stored.persistence import Persistence
from discoagent.agent.stored.rows import topics_watched_ms
from discoagent.store.database import DAY_MS
from discoagent.store.recall import Recalled

LEASE_MS = 3_600_000  # the stored time runs ahead, so that an open watch rarely needs a write


class TopicRetention:
    """The time of the last topic watch, which survives restarts."""

    def __init__(
        self, former: Recalled, persistence: Persistence, wall_ms: Callable[[], int], days: int
    ) -> None:
        self._persistence, self._wall_ms, self._days = persistence, wall_ms, days
        stored = topics_watched_ms(former.entries)
        if stored is None:  # a new agent, or a release up to 0.8.0, whose watches are unknown
            stored = wall_ms() if former.incarnation else 0
        persistence.topics_watched_ms = stored

    def renew(self) -> None:
        """Record that a topic watch is open. Call it before that watch gets a token."""
        if (now := self._wall_ms()) >= self._persistence.topics_watched_ms:
            self._persistence.store_topic_watch(now + LEASE_MS)

    def is_needed(self) -> bool:
        """Return whether a topic watch may resume from the events of this moment."""
        watched = self._persistence.topics_watched_ms
        return watched > 0 and self._wall_ms() < watched + self._days * DAY_MS
