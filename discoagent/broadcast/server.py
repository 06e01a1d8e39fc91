"""The sending side: it answers the Fetches of other agents from the ring."""

from dataclasses import dataclass
from functools import reduce
from operator import or_

from discoagent.broadcast.limits import ASKER_LIFE
from discoagent.broadcast.messages import Batch, Fetch, Item
from discoagent.broadcast.ring import Ring
from discoagent.core.entry import ReplicaId

LARGE_BATCH_BYTES = 4 * 1024  # a repeated Fetch does not get such a Batch again


@dataclass(slots=True)
class _Asker:
    """The latest Fetch of a node. No message in (fetch.cursor, position] matches its filter."""

    replica: ReplicaId
    fetch: Fetch
    position: int
    at: float
    large_sent_for: int | None = None  # the first Fetch at this cursor that got a large Batch

    @property
    def until(self) -> float:
        return self.at + self.fetch.hold_ms / 1000


class Server:
    """Holds one Fetch for each node until there is something to answer."""

    def __init__(self, ring: Ring) -> None:
        self._ring = ring
        self._askers: dict[str, _Asker] = {}
        self._due: dict[str, _Asker] = {}  # the ring may have items for them
        self._held: dict[str, _Asker] = {}  # they wait for the next message with one of their bits
        self._held_bits = 0  # at least theirs

    @property
    def is_due(self) -> bool:
        """True if `serve` has work."""
        return bool(self._due)

    @property
    def is_idle(self) -> bool:
        """True if no node has fetched lately."""
        return not self._askers

    def asked(self, asker: ReplicaId, fetch: Fetch, now: float) -> None:
        """Take a Fetch in place of that node's former one, unless it is an older one."""
        former = self._askers.get(asker.node)
        if former is not None and (asker, fetch.number) < (former.replica, former.fetch.number):
            return
        self._held.pop(asker.node, None)
        new = self._askers[asker.node] = _Asker(asker, fetch, fetch.cursor, now)
        if former is not None and (former.replica, former.fetch.cursor) == (asker, fetch.cursor):
            new.large_sent_for = former.large_sent_for
        self._due[asker.node] = new

    def added(self, item: Item) -> None:
        """Process the ring's latest message."""
        if not self._held_bits >> item.bit & 1:
            return
        for node in [node for node, it in self._held.items() if it.fetch.filter >> item.bit & 1]:
            self._release(node, item.number - 1)
        self._held_bits = reduce(or_, (it.fetch.filter for it in self._held.values()), 0)

    def tick(self, now: float) -> None:
        """End the holds that are over, and forget the nodes that fetch no more."""
        for node in [node for node, it in self._held.items() if now >= it.until]:
            self._release(node, self._ring.end)
        for node in [node for node, it in self._askers.items() if now - it.at > ASKER_LIFE]:
            del self._askers[node]
            self._due.pop(node, None)

    def serve(self, now: float) -> tuple[ReplicaId, Batch] | None:
        """Take one step for the node whose turn it is; return its answer, if there is one yet."""
        node = next(iter(self._due))
        asker = self._due.pop(node)
        fetch = asker.fetch
        if asker.large_sent_for == fetch.number:
            # That Batch may still be queued. If it was lost, this one prompts a new Fetch.
            return asker.replica, Batch(fetch.number, fetch.cursor, fetch.cursor, last=False)
        items, cursor = self._ring.read(asker.position, fetch.filter)
        if asker.large_sent_for is None and sum(len(it.body) for it in items) >= LARGE_BATCH_BYTES:
            asker.large_sent_for = fetch.number
        if items or (cursor >= self._ring.end and now >= asker.until):
            return asker.replica, Batch(fetch.number, fetch.cursor, cursor, last=False, items=items)
        asker.position = cursor
        if cursor < self._ring.end:
            self._due[node] = asker
        else:
            self._held[node] = asker
            self._held_bits |= fetch.filter
        return None

    def stop(self) -> list[tuple[ReplicaId, Batch]]:
        """Return a last Batch for each node that fetches.

        It begins at the node's latest Fetch, even if that was answered, because the answer may
        still be lost. The next Fetch of such a node would come too late.
        """
        for node in list(self._held):
            self._release(node, self._ring.end)
        batches = []
        for asker in self._askers.values():
            fetch = asker.fetch
            items = self._ring.read_last(fetch.cursor, asker.position, fetch.filter)
            end = max(self._ring.end, fetch.cursor)
            batch = Batch(fetch.number, fetch.cursor, end, last=True, items=items)
            batches.append((asker.replica, batch))
        self._askers, self._due = {}, {}
        return batches

    def _release(self, node: str, position: int) -> None:
        asker = self._due[node] = self._held.pop(node)
        asker.position = max(position, asker.position)
