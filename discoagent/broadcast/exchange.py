"""The exchange: all parts of broadcasts in one incarnation, and the only class that is driven.

It does no I/O and reads no clock. After each call, its driver looks for work:

    while exchange.server.is_due:    answer = exchange.serve(now)     # send it, if there is one
    while exchange.can_deliver:      exchange.deliver()               # then tell `listeners.woken`
    if exchange.fetcher.is_due:      exchange.fetches(now)            # send each

Each step is short, so the driver can pause between any two.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from math import inf

from discoagent.broadcast import codec
from discoagent.broadcast.allowance import Allowances
from discoagent.broadcast.fetcher import REACHABLE, Fetcher, Sender
from discoagent.broadcast.limits import CHECK_LATEST, CLEAR_INTERVAL, STAND_IN_LIFE
from discoagent.broadcast.listeners import Listener, Listeners
from discoagent.broadcast.messages import Batch, Item
from discoagent.broadcast.pause import Pause
from discoagent.broadcast.ring import Ring
from discoagent.broadcast.server import Server
from discoagent.core.entry import ReplicaId
from discoagent.core.member_reports import PeerView
from discoagent.wire.fields import WireError

ITEMS_AT_ONCE = 32


class Exchange:
    """Takes the messages of local users and of other nodes, and gives them to the listeners."""

    def __init__(
        self,
        own: ReplicaId,
        listeners: Listeners,
        ring: Ring,
        *,
        counters: Counter[str],
        wall_ms: Callable[[], int],
        behind: Callable[[str], None],
        peer: Callable[[str], PeerView | None],
    ) -> None:
        """`wall_ms` dates a `missed`. `behind` gets each node that has discarded messages.

        `peer` returns what is known of a node.
        """
        self.listeners = listeners
        self.server = Server(ring)
        self.fetcher = Fetcher(self._lost)
        self._own, self._ring = own, ring
        self._counters, self._wall_ms, self._behind = counters, wall_ms, behind
        self._peer = peer
        self._allowances = Allowances()
        self._deliveries: deque[Iterator[None]] = deque()  # in the order of their causes
        self._cursor = 0  # of the own listeners in the ring
        self._reads_ring = False
        self._cleared_at = -inf
        self._unchecked: Pause | None = None
        self._predecessor: int | None = None  # the incarnation whose listeners can resume
        self._restored_at = inf

    @property
    def is_idle(self) -> bool:
        """True if nothing needs `tick`."""
        return not (self.listeners.bits or len(self._ring)) and self.server.is_idle

    def tick(self, now: float) -> None:
        """Do what is due. Call it about twice a second, after `fetcher.follow` for each sender."""
        self._ring.expire(now)
        self._allowances.tick(now)
        self.server.tick(now)
        self.fetcher.tick(now)
        if now - self._restored_at >= CHECK_LATEST:
            self.check_pause()
        if now - self._restored_at >= STAND_IN_LIFE:
            self._predecessor, self._restored_at = None, inf
            self.listeners.remove_stand_ins()
            self._want_none_if_unused()
        if now - self._cleared_at >= CLEAR_INTERVAL:  # not at once: topics come and go
            self._cleared_at = now
            self.fetcher.want(self.listeners.bits)

    # ---- local users

    def post(self, uid: int, topic: str, body: bytes, now: float) -> float:
        """Take a message; return the seconds for which its answer must wait.

        Raises InvalidRequest if the user sends too fast.
        """
        wait = self._allowances.take(uid, len(body), now)
        item = self._ring.add(topic, body, now)
        self.server.added(item)
        self._counters["sent"] += 1
        if not self._reads_ring and self.listeners.wants(topic, now):
            self._reads_ring, self._cursor = True, item.number - 1
            self._deliveries.append(self._read_ring())
        return wait

    def listen(self, uid: int, topics: frozenset[str], now: float) -> Listener:
        """Add a listener. Raises InvalidRequest beyond the user's quota."""
        listener = self.listeners.open(uid, topics, now)
        self.fetcher.want(self.fetcher.bits | self.listeners.bits)
        return listener

    def listen_to_each(self, uid: int, topics: Iterable[str], now: float) -> list[Listener]:
        """Add a listener for each topic. Raises InvalidRequest beyond the user's quota."""
        listeners = self.listeners.open_each(uid, topics, now)
        self.fetcher.want(self.fetcher.bits | self.listeners.bits)
        return listeners

    def unlisten(self, listener: Listener) -> None:
        """Remove a listener."""
        self.listeners.close(listener)
        self._want_none_if_unused()

    def _want_none_if_unused(self) -> None:
        if not self.listeners.bits:
            self.fetcher.want(0)

    # ---- restarts of this agent

    def pause(self, present: Iterable[ReplicaId], now: float) -> Pause | None:
        """Return what the next incarnation needs, given the peers that are present.

        None: there is no listener, or the queues may lack a row that no successor would add.
        """
        feeds, fetcher = self.listeners.paused_feeds(), self.fetcher
        if not feeds or self.can_deliver or self._unchecked is not None:
            return None
        peers = sorted({*present, *fetcher.unsettled})
        return Pause(self._own.incarnation, now, feeds, fetcher.cursors, peers, fetcher.forgotten)

    def restore(self, pause: Pause, now: float) -> None:
        """Collect messages for the listeners of the previous incarnation. Call it first."""
        self._unchecked, self._predecessor, self._restored_at = pause, pause.incarnation, now
        self.listeners.add_stand_ins(pause.feeds)
        self.fetcher.restore(pause.cursors, now)
        for sender in pause.forgotten:
            self.fetcher.await_return(sender)
        self.fetcher.want(self.listeners.bits)

    def resume(self, listener: Listener, paused_by: int) -> bool:
        """Let a new listener go on where an incarnation has paused it; return whether it does."""
        return paused_by == self._predecessor and self.listeners.resume(listener)

    def check_pause(self) -> None:
        """Give `missed` to those that resume, unless all former peers still have their rings.

        Call it when the agent knows its cluster again. Further calls do nothing.
        """
        pause, self._unchecked = self._unchecked, None
        if pause is None or all(map(self._is_unchanged, pause.peers)):
            return
        for sender in sorted({it.sender for it in pause.cursors}.intersection(pause.peers)):
            if self._peer(sender.node) is None:
                self.fetcher.await_return(sender)
        topics = self.listeners.topics()
        self._deliveries.append(self._deliver_missed(topics, None, "agent-away", pause.at))

    def _is_unchanged(self, peer: ReplicaId) -> bool:
        view = self._peer(peer.node)
        return view is not None and view.replica == peer and view.state in REACHABLE

    # ---- other nodes

    def asked(self, asker: ReplicaId, frame: bytes, now: float) -> None:
        """Process a Fetch. Raises WireError."""
        fetch = codec.decode_fetch(frame)
        if fetch.incarnation == self._own.incarnation:
            self.server.asked(asker, fetch, now)

    def serve(self, now: float) -> tuple[ReplicaId, bytes] | None:
        """Take one step of answering; return an answer with its receiver, if one is complete."""
        self._ring.expire(now)
        answer = self.server.serve(now)
        return answer and (answer[0], self._frame(answer[1], now))

    def stop(self, now: float) -> list[tuple[ReplicaId, bytes]]:
        """Return the last Batches, each with its receiver. Take no message after this."""
        self._ring.expire(now)
        return [(asker, self._frame(batch, now)) for asker, batch in self.server.stop()]

    def _frame(self, batch: Batch, now: float) -> bytes:
        self._counters["forwarded"] += sum(1 for item in batch.items if item.topic)
        return codec.encode_batch(batch, now)

    def fetches(self, now: float) -> Iterator[tuple[str, bytes]]:
        """Yield the Fetches to send, each with its endpoint. The caller may stop at any time."""
        return ((to, codec.encode_fetch(fetch)) for to, fetch in self.fetcher.fetches(now))

    def answered(self, replica: ReplicaId, frame: bytes, now: float) -> None:
        """Process a Batch. Raises WireError, and then uses nothing of it."""
        reader = codec.BatchReader(frame)
        sender = self.fetcher.awaiting(replica, reader.head)
        if sender is None:
            return
        try:
            items = reader.items(now)
        except WireError:
            sender.is_distrusted = True
            raise
        items = self.fetcher.accept(sender, reader.head, items)
        self._counters["received"] += sum(1 for item in items if item.topic)
        self._deliveries.append(self._deliver_batch(sender, items))

    # ---- delivering

    @property
    def can_deliver(self) -> bool:
        """True if `deliver` has work."""
        return bool(self._deliveries)

    def deliver(self) -> None:
        """Take one step of queueing rows for listeners."""
        if next(self._deliveries[0], self) is self:
            self._deliveries.popleft()

    def _read_ring(self) -> Iterator[None]:
        """Deliver one Batch's worth of the own messages, so that other nodes get their turns."""
        items, self._cursor = self._ring.read(self._cursor, self.listeners.bits)
        yield from self._deliver_items(self._own, items)
        self._reads_ring = self._cursor < self._ring.end
        if self._reads_ring:
            self._deliveries.append(self._read_ring())

    def _deliver_batch(self, sender: Sender, items: list[Item]) -> Iterator[None]:
        yield from self._deliver_items(sender.replica, items)
        self.fetcher.delivered(sender)

    def _deliver_items(self, sender: ReplicaId, items: list[Item]) -> Iterator[None]:
        for count, item in enumerate(items, 1):
            if not item.topic:
                wants = self.listeners.wants
                if topics := [it for it in self.listeners.topics(item.bit) if wants(it, item.at)]:
                    self._behind(sender.node)
                yield from self._deliver_missed(topics, sender.node, "behind", item.at)
            elif self.listeners.wants(item.topic, item.at):
                row = codec.message_row(sender, item)
                yield from self.listeners.add(item.topic, row, item.at, is_missed=False)
            if not count % ITEMS_AT_ONCE:
                yield

    def _lost(self, node: str, since: float) -> None:
        def deliver() -> Iterator[None]:
            yield from self._deliver_missed(self.listeners.topics(), node, "node-lost", since)

        self._deliveries.append(deliver())

    def _deliver_missed(
        self, topics: Iterable[str], node: str | None, cause: str, at: float
    ) -> Iterator[None]:
        for topic in topics:
            row = codec.missed_row(topic, node, cause, self._wall_ms())
            yield from self.listeners.add(topic, row, at, is_missed=True)
            yield
