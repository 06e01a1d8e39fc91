"""The bytes of a Fetch and a Batch, and of the rows that listeners get.

    Fetch    [number, incarnation, cursor, filter (128 bytes, little-endian), hold ms]
    Batch    [number, since, cursor, last, [item...]]
    item     [number, age in microseconds, bit, topic, body]; a loss has "" and b""
    body     packed: [event, payload, uid, via | nil, at ms]

A later version may append fields to each of these arrays. `manual/local-api.md` has the rows.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import msgpack

from discoagent.api import rules
from discoagent.broadcast.limits import (
    BATCH_FRAME_BYTES_MAX,
    BATCH_MESSAGES_MAX,
    BODY_BYTES_MAX,
    FILTER_BITS,
    HOLD,
)
from discoagent.broadcast.messages import Batch, Fetch, Item, age_us, bit_of, dated
from discoagent.core.entry import ReplicaId
from discoagent.core.limits import NAME_BYTES_MAX, TIME_MS_MAX
from discoagent.errors import InvalidRequest
from discoagent.wire.fields import Reader, WireError

_FILTER_BYTES = FILTER_BITS // 8
_ITEMS_MAX = BATCH_MESSAGES_MAX + 2 * FILTER_BITS  # a last one has up to two losses for each bit
_FIELDS = 5  # of each of the four arrays
_UID_MAX = 2**32
_pack = msgpack.Packer().pack


def body(event: str, payload: Any, uid: int, via: str | None, at_ms: int) -> bytes:
    """Pack a message that is valid."""
    packed: bytes = _pack((event, payload, uid, via, at_ms))
    return packed


def message_row(sender: ReplicaId, item: Item) -> bytes:
    """Return the row of a message. The body takes the place of a nil, so it is not packed again."""
    head: bytes = _pack(("message", item.topic, *sender, item.number, None))
    return head[:-1] + item.body


def missed_row(topic: str, node: str | None, cause: str, at_ms: int) -> bytes:
    """Return the row of a `missed`."""
    packed: bytes = _pack(("missed", topic, node, cause, at_ms))
    return packed


def paused_row(incarnation: int) -> bytes:
    """Return the last row of a listener that lacks nothing when its agent stops."""
    packed: bytes = _pack(("paused", incarnation))
    return packed


def resumed_row() -> bytes:
    """Return the first row of a listener that goes on after its `paused`."""
    packed: bytes = _pack(("resumed",))
    return packed


def encode_fetch(it: Fetch) -> bytes:
    """Return the frame of a Fetch."""
    packed: bytes = _pack(it._replace(filter=it.filter.to_bytes(_FILTER_BYTES, "little")))  # type: ignore[arg-type]
    return packed


def decode_fetch(frame: bytes) -> Fetch:
    """Read a Fetch. Raises WireError."""
    with _reading():
        reader = Reader(frame)
        reader.array("fetch", _FIELDS)
        return Fetch(
            reader.integer("fetch.number"),
            reader.integer("fetch.incarnation"),
            reader.integer("fetch.cursor"),
            int.from_bytes(reader.blob("fetch.filter", _FILTER_BYTES), "little"),
            min(reader.integer("fetch.hold"), int(HOLD * 1000)),
        )


def encode_batch(it: Batch, now: float) -> bytes:
    """Return the frame of a Batch, with the ages at this time."""
    items = [(number, age_us(at, now), *rest) for number, at, *rest in it.items]
    packed: bytes = _pack((it.number, it.since, it.cursor, it.last, items))
    return packed


class BatchReader:
    """Reads a Batch in two steps, so that one that nobody waits for costs next to nothing."""

    def __init__(self, frame: bytes) -> None:
        """Read `head`, the Batch without its items. Raises WireError."""
        if len(frame) > BATCH_FRAME_BYTES_MAX:
            text = f"batch has {len(frame)} bytes, the bound is {BATCH_FRAME_BYTES_MAX}"
            raise WireError("size", text)
        with _reading():
            reader = self._reader = Reader(frame)
            reader.array("batch", _FIELDS)
            number, since = reader.integer("batch.number"), reader.integer("batch.since")
            cursor = reader.integer("batch.cursor", since)
            self.head = Batch(number, since, cursor, reader.boolean("batch.last"))

    def items(self, arrival: float) -> list[Item]:
        """Read and validate the items, and date them. Raises WireError."""
        reader, number = self._reader, self.head.since
        items = []
        with _reading():
            for _ in range(reader.items("batch.items", _ITEMS_MAX)):
                width = reader.array("item", _FIELDS)
                number = reader.integer("item.number", number + 1, self.head.cursor)
                at = dated(reader.integer("item.age"), arrival)
                bit = reader.integer("item.bit", 0, FILTER_BITS - 1)
                topic = reader.text("item.topic", NAME_BYTES_MAX, 0)
                packed = reader.blob("item.body", BODY_BYTES_MAX)
                reader.skip(width - _FIELDS)
                if topic or packed:
                    _check_message(topic, bit, packed)
                items.append(Item(number, at, bit, topic, packed))
        return items


def _check_message(topic: str, bit: int, packed: bytes) -> None:
    """Raise WireError unless a local user could have sent this message."""
    if not topic or bit != bit_of(topic):
        raise WireError("entry", "item.bit is not that of item.topic")
    fields = msgpack.unpackb(packed, max_array_len=rules.PAYLOAD_BYTES_MAX // 2, max_ext_len=0)
    if type(fields) is not list or len(fields) < _FIELDS:
        raise WireError("entry", f"item.body is not an array of {_FIELDS} fields")
    event, payload, uid, via, at_ms = fields[:_FIELDS]
    try:
        rules.event(event, "event")
        rules.payload(payload, "payload")
        rules.integer(uid, "uid", 0, _UID_MAX)
        rules.integer(at_ms, "at", 0, TIME_MS_MAX)
        if via is not None:
            rules.topic(via, "via")
    except InvalidRequest as error:  # its message quotes the value, which no log may have
        raise WireError("entry", f"the {error.field} of a message is invalid") from None


@contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise WireError("malformed", f"it is not msgpack: {type(error).__name__}") from None
