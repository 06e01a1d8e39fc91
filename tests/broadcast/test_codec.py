"""The bytes between agents: their form, and what a peer cannot get past the reader."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from discoagent.broadcast import codec
from discoagent.broadcast.limits import BATCH_FRAME_BYTES_MAX, FILTER_BITS
from discoagent.broadcast.messages import Batch, Fetch, Item, bit_of
from discoagent.wire.fields import WireError
from tests.broadcast.nodes import Node

BODY = ["e", {"k": 1}, 1000, None, 5]


def nested(depth):
    return {"": nested(depth - 1)} if depth else {}


def item(number=1, topic="t", bit=None, body=BODY):
    packed = body if type(body) is bytes else msgpack.packb(body)
    return [number, 0, bit_of(topic) if bit is None else bit, topic, packed]


def batch(*items, since=0, cursor=9):
    return msgpack.packb([1, since, cursor, False, items])


def with_field(place, value):
    return batch(item(body=[*BODY[:place], value, *BODY[place + 1 :]]))


INVALID = {
    "batch has": batch(*[item(it, body=["e", {"": "x" * 16_000}, 0, None, 0]) for it in range(13)]),
    "batch.cursor": batch(since=3, cursor=2),
    "batch.items": batch(*[[]] * 4_000),
    "item.number is 1": batch(item(1), item(1)),
    "item.number is 10": batch(item(10)),
    "item.topic has a control": batch(item(topic="a\x1b[2J")),
    "item.bit is not": batch(item(bit=0)),
    "item.bit is 1024": batch([1, 0, 1024, "", b""]),
    "item.body has": batch(item(body=bytes(50_000))),
    "item.body is not": batch(item(body=BODY[:4])),
    "not msgpack: ExtraData": batch(item(body=msgpack.packb(BODY) + b"\0")),
    "not msgpack: ValueError": batch(item(body=b"\xdd\xff\xff\xff\xff")),
    "not msgpack: OutOfData": batch(item())[:-3],
    "event: reserved": with_field(0, "phx_reply"),
    "event: control": with_field(0, "a\nb"),
    "payload: a list": with_field(1, [1]),
    "payload: large": with_field(1, {"": "x" * 16_384}),
    "payload: bytes": with_field(1, {"": b"x"}),
    "payload: key": with_field(1, {b"x": 1}),
    "payload: NaN": with_field(1, {"": float("nan")}),
    "payload: deep": with_field(1, nested(70)),
    "uid: negative": with_field(2, -1),
    "via: control": with_field(3, "\x1b"),
    "at: year 10000": with_field(4, 2**52),
}


@pytest.mark.parametrize("fault", INVALID)
def test_an_invalid_batch_names_its_field_and_changes_nothing(fault):
    a, b = Node("a"), Node("b")
    b.sees(a, 0)
    listener = b.listen(0, "t")
    b.fetches(0)
    field, colon, _ = fault.partition(": ")
    named = f"the {field} of a message" if colon and " " not in field else fault

    with pytest.raises(WireError, match=named):
        b.exchange.answered(a.id, INVALID[fault], 1)
    assert b.heard(listener) == []

    b.exchange.tick(6)
    (repeated,) = b.fetches(6)
    assert codec.decode_fetch(repeated).cursor == 0
    b.exchange.answered(a.id, batch(item()), 6)
    assert b.heard(listener) == ["e"]


def test_after_an_invalid_batch_further_ones_are_not_read_until_the_next_fetch():
    a, b = Node("a"), Node("b")
    b.sees(a, 0)
    listener = b.listen(0, "t")
    b.fetches(0)
    with pytest.raises(WireError):
        b.exchange.answered(a.id, INVALID["payload: NaN"], 1)
    b.exchange.answered(a.id, INVALID["payload: NaN"], 1)

    assert b.heard(listener) == []


@given(st.binary(max_size=80), st.integers(0, len(batch(item()))))
def test_any_bytes_are_read_or_refused(junk, place):
    frame = batch(item())
    for read in (codec.decode_fetch, lambda it: codec.BatchReader(it).items(0)):
        try:
            assert read(frame[:place] + junk + frame[place + len(junk) :]) is not None
        except WireError as error:
            assert error.reason  # noqa: PT017


def test_the_form_stays_and_later_fields_are_skipped():
    fetch = Fetch(1, 2, 3, 0x0102, 4)
    fields = [1, 2, 3, b"\x02\x01" + bytes(126), 4]
    assert codec.encode_fetch(fetch) == msgpack.packb(fields)
    assert codec.decode_fetch(msgpack.packb([*fields, "later"])) == fetch

    assert bit_of("room:1") == 144
    sent = Item(1, 5.0, bit_of("t"), "t", codec.body(*BODY))
    assert codec.encode_batch(Batch(1, 0, 9, last=False, items=[sent]), 5.0) == batch(item())
    later = msgpack.packb([1, 0, 9, False, [[*item(), ["later"]], item(2, body=[*BODY, 1])], 0])
    assert [it.number for it in codec.BatchReader(later).items(5.0)] == [1, 2]


def test_the_largest_batch_of_an_agent_is_accepted():
    floats = codec.body("e" * 128, {"": [0.5] * 4_094}, 2**32 - 1, "v" * 128, 2**47)
    losses = [Item(2**50 + it, 0.0, it % FILTER_BITS) for it in range(2 * FILTER_BITS)]
    bodies = [codec.body("e", {"": "x" * 16_000}, 0, None, 0)] * 4 + [floats]
    messages = [Item(2**51 + at, 0.0, bit_of("t"), "t", it) for at, it in enumerate(bodies)]
    frame = codec.encode_batch(Batch(1, 0, 2**52, last=True, items=losses + messages), 1e6)

    assert len(frame) < BATCH_FRAME_BYTES_MAX
    assert len(codec.BatchReader(frame).items(0)) == len(losses + messages)
