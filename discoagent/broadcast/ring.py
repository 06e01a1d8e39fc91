"""The ring: this node's latest messages, which its own listeners and other agents read."""

from discoagent.broadcast.limits import (
    BATCH_BYTES,
    ITEM_OVERHEAD,
    MESSAGE_OVERHEAD,
    RING_BYTES,
    RING_SECONDS,
    SCAN_MAX,
)
from discoagent.broadcast.messages import Item, bit_of


class Ring:
    """Numbered messages. `end` is the number of the latest one, and the first has the number 1."""

    def __init__(self, capacity: int = RING_BYTES) -> None:
        self.end = 0
        self._capacity = capacity
        self._items: dict[int, Item] = {}
        self._discarded = 0  # the number of the last message that is gone
        self._size = 0
        # By bit, so that a flood causes no `missed` on quiet topics.
        self._losses: dict[int, Item] = {}
        self._latest: dict[int, int] = {}

    def __len__(self) -> int:
        return len(self._items)

    def add(self, topic: str, body: bytes, now: float) -> Item:
        """Store a message; old ones make room for it."""
        self.end += 1
        item = self._items[self.end] = Item(self.end, now, bit_of(topic), topic, body)
        self._latest[item.bit] = self.end
        self._size += len(body) + MESSAGE_OVERHEAD
        self.expire(now)
        return item

    def expire(self, now: float) -> None:
        """Discard the messages that are too old, or too many."""
        while (first := self._items.get(self._discarded + 1)) is not None and (
            self._size > self._capacity or now - first.at > RING_SECONDS
        ):
            del self._items[first.number]
            self._discarded = first.number
            self._size -= len(first.body) + MESSAGE_OVERHEAD
            self._losses[first.bit] = first.as_loss()

    def read(self, cursor: int, bits: int) -> tuple[list[Item], int]:
        """Return the next items with these bits, as many as fit a Batch, and the cursor after them.

        The cursor may be short of the end although there is no item, because the search is bounded.
        """
        items = self._lost(cursor, bits)
        cursor, size = max(cursor, self._discarded), 0
        end = min(self.end, cursor + SCAN_MAX)
        while cursor < end and size < BATCH_BYTES:
            cursor += 1
            item = self._items[cursor]
            if bits >> item.bit & 1:
                items.append(item)
                size += len(item.topic) + len(item.body) + ITEM_OVERHEAD
        return items, cursor

    def read_last(self, since: int, cursor: int, bits: int) -> list[Item]:
        """Return what `read` does, and a loss for each bit that has other messages after `since`.

        `cursor` may be beyond `since` if no message between them has one of the bits.
        """
        items, cursor = self.read(cursor, bits)
        found = {item.number: item for item in items}
        for bit, number in self._latest.items():
            if number > (cursor if bits >> bit & 1 else since):
                found[number] = (self._items.get(number) or self._losses[bit]).as_loss()
        return sorted(found.values())

    def _lost(self, cursor: int, bits: int) -> list[Item]:
        if cursor >= self._discarded:
            return []
        return sorted(
            it for it in self._losses.values() if it.number > cursor and bits >> it.bit & 1
        )
