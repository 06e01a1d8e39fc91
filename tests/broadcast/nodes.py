"""An exchange with what its driver does, but without a network: the test carries the frames."""

from collections import Counter

import msgpack

from discoagent.broadcast import codec
from discoagent.broadcast.exchange import Exchange
from discoagent.broadcast.listeners import Listeners
from discoagent.broadcast.ring import Ring
from discoagent.core.effects import NodeState
from discoagent.core.entry import BROADCASTS, ReplicaId
from discoagent.core.member_reports import PeerView


class Node:
    """One incarnation. Its endpoint is its name."""

    def __init__(self, name, incarnation=1, *, ring=None, **queues):
        self.name, self.id = name, ReplicaId(name, incarnation)
        self.counters = Counter()
        self.overflowed, self.behind, self.views = [], [], {}
        self.listeners = Listeners(self.counters, self.overflowed.append, **queues)
        self.exchange = Exchange(
            self.id,
            self.listeners,
            Ring() if ring is None else Ring(ring),
            counters=self.counters,
            wall_ms=self.wall_ms,
            behind=self.behind.append,
            peer=self.views.get,
        )

    def wall_ms(self):
        return 0

    def view(self, state=NodeState.ALIVE):
        return PeerView(self.id, self.name, state, (BROADCASTS,))

    def post(self, topic, event, now, size=0, uid=0):
        body = codec.body(event, {"": "x" * size} if size else {}, uid, None, 0)
        return self.exchange.post(uid, topic, body, now)

    def listen(self, now, *topics, uid=0):
        return self.exchange.listen(uid, frozenset(topics), now)

    def sees(self, other, now, state=NodeState.ALIVE):
        self.views[other.name] = other.view(state)
        self.exchange.fetcher.follow(other.name, other.view(state), now)

    def fetches(self, now):
        return [frame for _, frame in self.exchange.fetches(now)]

    def answers(self, now):
        found = []
        while self.exchange.server.is_due:
            found += [answer[1]] if (answer := self.exchange.serve(now)) else []
        return found

    def deliver(self):
        while self.exchange.can_deliver:
            self.exchange.deliver()

    def rows(self, listener):
        found = []
        while listener.has_rows:
            found += map(msgpack.unpackb, self.listeners.read(listener, self.wall_ms))
        return found

    def heard(self, listener):
        """Return the events that wait for a listener, and `CAUSE TOPIC` for each `missed`."""
        self.deliver()
        rows = self.rows(listener)
        return [it[5][0] if it[0] == "message" else f"{it[3]} {it[1]}" for it in rows]


def ask(asker, sender, now):
    """Carry the Fetches that are due."""
    for frame in asker.fetches(now):
        sender.exchange.asked(asker.id, frame, now)


def answer(sender, asker, now):
    """Carry the answers that are due; return their number."""
    frames = sender.answers(now)
    for frame in frames:
        asker.exchange.answered(sender.id, frame, now)
    asker.deliver()
    return len(frames)


def settle(asker, sender, now):
    """Carry frames until a Fetch is held."""
    ask(asker, sender, now)
    while answer(sender, asker, now):
        ask(asker, sender, now)
