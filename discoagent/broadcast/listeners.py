"""The listeners of this agent's clients, and the rows that wait for them, in bounded memory.

As with watches, equal listeners of a user share a *feed*, and each has only its place in it. So a
message costs the same for one of them as for thousands, until they read it. A row that several
feeds of a user have counts once against that user's quota.

After a restart, each former feed has a *stand-in* for a while: a listener that never reads, and so
keeps the rows for those that resume.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from discoagent.broadcast import codec
from discoagent.broadcast.limits import (
    BATCH_BYTES,
    LISTENERS_MAX,
    LISTENERS_PER_USER_MAX,
    QUEUE_BYTES,
    QUEUES_BYTES,
    REST_BYTES,
    RESTS_BYTES,
    SUBSCRIBED_MAX,
    SUBSCRIBED_PER_USER_MAX,
    TOPICS_MAX,
)
from discoagent.broadcast.messages import bit_of
from discoagent.broadcast.pause import PausedFeed
from discoagent.errors import InvalidRequest
from discoagent.quota import Quota

ROW_OVERHEAD = 192  # bytes that a row counts in the quota beyond its size
PLACE_BYTES = 64  # for each feed that has it
ROWS_AT_ONCE = 500
FEEDS_AT_ONCE = 256


@dataclass(slots=True)
class _Row:
    """A packed row for one user. It is for the listeners that began until `at`."""

    packed: bytes
    at: float
    is_missed: bool
    feeds: int = 0


class _Feed:
    """The rows that some of the equal listeners of a user have not read yet."""

    __slots__ = ("ends", "first", "idle", "latest", "listeners", "rows", "start", "topics", "uid")

    def __init__(self, uid: int, topics: frozenset[str]) -> None:
        self.uid, self.topics = uid, topics
        self.listeners: dict[Listener, None] = {}
        self.idle: dict[Listener, None] = {}  # those that have read everything
        self.rows: list[_Row] = []
        self.first = 0  # the place of the first row
        self.start = 0  # the bytes of all rows before it
        self.ends: list[int] = []  # the same up to the end of each row
        self.latest: dict[str, int] = {}  # the place of each topic's latest row

    @property
    def end(self) -> int:
        return self.first + len(self.rows)

    def wants(self, at: float) -> bool:
        """Return whether a listener has begun until this time; the first is the oldest."""
        return bool(self.listeners) and next(iter(self.listeners)).began <= at

    def bytes_from(self, place: int) -> int:
        """Return the size of the rows from this place on."""
        if place == self.end:
            return 0
        return self.ends[-1] - (
            self.ends[place - self.first - 1] if place > self.first else self.start
        )


class Listener:
    """One listener. `slow` has the topics for which it gets `missed` next."""

    __slots__ = ("began", "feed", "is_multiplexed", "place", "slow")

    def __init__(self, feed: _Feed, began: float, *, is_multiplexed: bool = False) -> None:
        self.feed, self.began, self.is_multiplexed = feed, began, is_multiplexed
        self.place = feed.end
        self.slow: dict[str, None] = {}
        feed.listeners[self] = feed.idle[self] = None

    @property
    def has_rows(self) -> bool:
        """True if `Listeners.read` may return some."""
        return self.place < self.feed.end or bool(self.slow)

    @property
    def unread_bytes(self) -> int:
        """The size of the rows that wait for it."""
        return self.feed.bytes_from(self.place)


class Listeners:
    """All listeners. `bits` has those of their topics. `woken`: listeners that have rows again."""

    def __init__(
        self,
        counters: Counter[str],
        overflowed: Callable[[int], None],
        *,
        queue_bytes: int = QUEUE_BYTES,
        queues_bytes: int = QUEUES_BYTES,
    ) -> None:
        """`overflowed` is called with the user of listeners that have lost rows."""
        self.bits = 0
        self.woken: deque[Listener] = deque()
        self._counters, self._overflowed = counters, overflowed
        self._queue_bytes = queue_bytes
        self._feeds: dict[int, dict[frozenset[str], _Feed]] = {}  # by user
        self._of_topic: dict[str, dict[_Feed, None]] = {}
        self._of_bit: dict[int, dict[str, None]] = {}
        self._stand_ins: dict[_Feed, Listener] = {}
        self._places = Quota[int](LISTENERS_MAX, LISTENERS_PER_USER_MAX)
        self._subscribed = Quota[int](SUBSCRIBED_MAX, SUBSCRIBED_PER_USER_MAX)
        self._names = Quota[int](TOPICS_MAX)
        self._waiting = Quota[int](queues_bytes)

    @property
    def waiting_bytes(self) -> int:
        """The size of all rows that wait, as the quota counts it."""
        return self._waiting.taken

    def topics(self, bit: int | None = None) -> list[str]:
        """Return the topics that have listeners: all, or those with this bit."""
        return list(self._of_topic if bit is None else self._of_bit.get(bit, ()))

    def wants(self, topic: str, at: float) -> bool:
        """Return whether a topic has listeners that began until this time."""
        return any(feed.wants(at) for feed in self._of_topic.get(topic, ()))

    # ---- beginning and end

    def open(self, uid: int, topics: frozenset[str], now: float) -> Listener:
        """Add a listener. Raises InvalidRequest beyond the user's quota."""
        if not self._places.allows(uid):
            raise _over_quota(uid, f"has {self._places.held(uid)} listeners")
        if (feed := self._feeds.get(uid, {}).get(topics)) is None:
            if not self._names.allows(uid, len(topics)):
                raise _over_quota(uid, f"listens to {self._names.held(uid)} topics")
            feed = self._new_feed(uid, topics)
        self._places.add(uid)
        return Listener(feed, now)

    def open_each(self, uid: int, topics: Iterable[str], now: float) -> list[Listener]:
        """Add a multiplexed listener for each topic, or raise InvalidRequest and add none."""
        feeds, scopes = self._feeds.get(uid, {}), [frozenset([it]) for it in topics]
        if not self._subscribed.allows(uid, len(scopes)):
            raise _over_quota(uid, f"has {self._subscribed.held(uid)} multiplexed listeners")
        if (new := sum(it not in feeds for it in scopes)) and not self._names.allows(uid, new):
            raise _over_quota(uid, f"listens to {self._names.held(uid)} topics")
        self._subscribed.add(uid, len(scopes))
        return [
            Listener(feeds.get(it) or self._new_feed(uid, it), now, is_multiplexed=True)
            for it in scopes
        ]

    def close(self, listener: Listener) -> None:
        """Remove a listener."""
        (self._subscribed if listener.is_multiplexed else self._places).give_back(listener.feed.uid)
        self._remove(listener)

    def _remove(self, listener: Listener) -> None:
        feed = listener.feed
        del feed.listeners[listener]
        feed.idle.pop(listener, None)
        self._release_if_read(feed)
        if not feed.listeners:
            self._remove_feed(feed)

    def _new_feed(self, uid: int, topics: frozenset[str]) -> _Feed:
        self._names.add(uid, len(topics))
        feed = self._feeds.setdefault(uid, {})[topics] = _Feed(uid, topics)
        for topic in topics:
            self._of_topic.setdefault(topic, {})[feed] = None
            self._of_bit.setdefault(bit := bit_of(topic), {})[topic] = None
            self.bits |= 1 << bit
        return feed

    def _remove_feed(self, feed: _Feed) -> None:
        self._names.give_back(feed.uid, len(feed.topics))
        del self._feeds[feed.uid][feed.topics]
        if not self._feeds[feed.uid]:
            del self._feeds[feed.uid]
        for topic in feed.topics:
            del self._of_topic[topic][feed]
            if not self._of_topic[topic]:
                del self._of_topic[topic], self._of_bit[bit := bit_of(topic)][topic]
                if not self._of_bit[bit]:
                    del self._of_bit[bit]
                    self.bits &= ~(1 << bit)

    # ---- restarts of the agent

    def paused_feeds(self) -> list[PausedFeed]:
        """Return the feeds that have other listeners than a stand-in."""
        found = []
        for feed in (it for feeds in self._feeds.values() for it in feeds.values()):
            stand_in = self._stand_ins.get(feed)
            if began := [it.began for it in feed.listeners if it is not stand_in]:
                found.append(PausedFeed(feed.uid, feed.topics, min(began)))
        return found

    def pausable(self, listeners: Iterable[Listener]) -> Iterator[Listener]:
        """Yield the listeners whose unread rows are few enough to be sent at once."""
        room = RESTS_BYTES
        for listener in sorted(listeners, key=lambda it: it.unread_bytes):
            room -= listener.unread_bytes
            if listener.unread_bytes > REST_BYTES or room < 0:
                return
            yield listener

    def add_stand_ins(self, feeds: Iterable[PausedFeed]) -> None:
        """Begin with these feeds. A stand-in takes no place, or its listeners might find none."""
        for uid, topics, began in feeds:
            feed = self._new_feed(uid, topics)
            self._stand_ins[feed] = Listener(feed, began)

    def resume(self, listener: Listener) -> bool:
        """Move a new listener back to the place of its stand-in; return whether there is one."""
        if (stand_in := self._stand_ins.get(listener.feed)) is None:
            return False
        listener.began, listener.place = stand_in.began, stand_in.place
        listener.slow = dict(stand_in.slow)
        if listener.has_rows:
            del listener.feed.idle[listener]
        return True

    def remove_stand_ins(self) -> None:
        """End the time in which listeners can resume."""
        for feed, stand_in in self._stand_ins.items():
            self._remove(stand_in)
            # The oldest must be first, and one that has resumed may have come after a new one.
            feed.listeners = dict.fromkeys(sorted(feed.listeners, key=lambda it: it.began))
        self._stand_ins = {}

    # ---- rows in

    def add(self, topic: str, packed: bytes, at: float, *, is_missed: bool) -> Iterator[None]:
        """Queue a row for the listeners of a topic. It yields when other work may have a turn."""
        rows: dict[int, _Row] = {}
        for count, feed in enumerate(list(self._of_topic.get(topic, ())), 1):
            if feed.wants(at):
                row = rows.get(feed.uid) or rows.setdefault(feed.uid, _Row(packed, at, is_missed))
                self._append(feed, topic, row)
                if not self._waiting.allows(feed.uid, 0):
                    yield from self._make_room(feed.uid)
            if not count % FEEDS_AT_ONCE:
                yield

    def _append(self, feed: _Feed, topic: str, row: _Row) -> None:
        size = len(row.packed)
        self._waiting.add(feed.uid, PLACE_BYTES + (0 if row.feeds else size + ROW_OVERHEAD))
        row.feeds += 1
        feed.latest[topic] = feed.end
        feed.ends.append((feed.ends[-1] if feed.ends else feed.start) + size)
        feed.rows.append(row)
        if feed.idle:
            self.woken.extend(feed.idle)
            feed.idle = {}
        if feed.ends[-1] - feed.start > self._queue_bytes:
            # With a margin, so that not each further row means a look at all listeners.
            most = self._queue_bytes * 7 // 8
            self._empty(feed, [it for it in feed.listeners if it.unread_bytes > most])

    def _make_room(self, uid: int) -> Iterator[None]:
        """Empty the queues that have waited longest, until the user has some room again."""
        feeds = [it for it in self._feeds[uid].values() if it.rows]
        for count, feed in enumerate(feeds, 1):
            self._trim(feed)
            if not count % FEEDS_AT_ONCE:
                yield
        while not self._waiting.allows(uid, self._waiting.held(uid) // 4):
            feeds = sorted((it for it in feeds if it.rows), key=lambda it: it.rows[0].at)
            if not feeds:
                return
            # A feed in which a faster listener has rows left must be ranked again.
            for feed in feeds:
                self._empty(feed, [it for it in feed.listeners if it.place == feed.first])
                yield
                if feed.rows or self._waiting.allows(uid, self._waiting.held(uid) // 4):
                    break

    def _empty(self, feed: _Feed, listeners: list[Listener]) -> None:
        """Drop the rows that these listeners have not read; they get `missed` instead."""
        for listener in listeners:
            if lost := [topic for topic, place in feed.latest.items() if place >= listener.place]:
                listener.slow |= dict.fromkeys(lost)
                listener.place = feed.end
                if listener is not self._stand_ins.get(feed):
                    self._overflowed(feed.uid)
        self._trim(feed)

    def _trim(self, feed: _Feed) -> None:
        self._release(feed, min((it.place for it in feed.listeners), default=feed.end))

    def _release_if_read(self, feed: _Feed) -> None:
        if len(feed.idle) == len(feed.listeners):
            self._release(feed, feed.end)

    def _release(self, feed: _Feed, place: int) -> None:
        """Remove the rows before a place."""
        if not (count := place - feed.first):
            return
        freed = count * PLACE_BYTES
        for row in feed.rows[:count]:
            row.feeds -= 1
            freed += 0 if row.feeds else len(row.packed) + ROW_OVERHEAD
        self._waiting.give_back(feed.uid, freed)
        feed.first, feed.start = place, feed.ends[count - 1]
        del feed.rows[:count], feed.ends[:count]

    # ---- rows out

    def read(self, listener: Listener, wall_ms: Callable[[], int]) -> list[bytes]:
        """Return the next rows of a listener. There may be none although it `has_rows` left."""
        feed = listener.feed
        found = [codec.missed_row(topic, None, "slow", wall_ms()) for topic in listener.slow]
        missed, size = len(found), 0
        listener.slow = {}
        first = listener.place - feed.first
        for row in feed.rows[first : first + ROWS_AT_ONCE]:
            listener.place += 1
            if row.at >= listener.began:
                found.append(row.packed)
                missed += row.is_missed
                if (size := size + len(row.packed)) >= BATCH_BYTES:
                    break
        if missed:
            self._counters["missed"] += missed
        if listener.place == feed.end:
            feed.idle[listener] = None
            self._release_if_read(feed)
        return found


def _over_quota(uid: int, what: str) -> InvalidRequest:
    return InvalidRequest(
        f"listen: uid {uid} {what}, the maximum for one user at the moment: end some listeners",
        kind="limit",
        field="topics",
    )
