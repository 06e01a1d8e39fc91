"""Messages in pieces: the payloads, their repetition, and the bounds of the unfinished ones."""

import itertools
import os

import pytest

from discoagent.adapters.messaging import pieces
from discoagent.adapters.messaging.pieces import PIECE_BYTES, Joiner, Piece, split
from discoagent.api import rules


def cut(data, sender="s", first=1):
    return [Piece.of(it) for it in split(data, sender, itertools.count(first))]


def joined(joiner, some, origin="a", now=0):
    return [data for it in some if (data := joiner.add(origin, it, now)) is not None]


def test_the_payload_is_that_of_every_release():
    assert list(split(b"\xffhi", "s", iter([7]))) == [
        {"sender": "s", "number": 7, "index": 0, "count": 1, "data": "/2hp"}
    ]


@pytest.mark.parametrize("size", [0, 1, PIECE_BYTES, PIECE_BYTES + 1, 4 * 2**20 + 1_024])
def test_each_piece_fits_a_payload_and_a_repeated_one_counts_once(size):
    data = os.urandom(size)
    payloads = list(split(data, "s" * 64, itertools.count(2**53)))
    rules.payload(payloads[0], "payload")

    twice = [Piece.of(it) for it in payloads for _ in range(2)]
    assert joined(Joiner(), twice) == [data]


def test_a_message_that_lacks_a_piece_is_dropped_and_the_next_one_is_not():
    first, second = cut(b"a" * 30_000), cut(b"b" * 30_000, first=4)
    for lacking in range(3):
        assert joined(Joiner(), first[:lacking] + first[lacking + 1 :] + second) == [b"b" * 30_000]
    assert joined(Joiner(), first[:1] + second[1:]) == []


def test_another_origin_can_neither_suppress_nor_complete_a_message():
    joiner, (head, tail) = Joiner(), cut(b"a" * 20_000)
    assert joined(joiner, [head]) == []
    assert joined(joiner, [tail, *cut(b"forged", first=99)], origin="b") == [b"forged"]
    assert joined(joiner, [tail]) == [b"a" * 20_000]


def test_unfinished_messages_and_senders_are_bounded(monkeypatch):
    monkeypatch.setattr(pieces, "UNFINISHED_BYTES_MAX", 10 * PIECE_BYTES)
    monkeypatch.setattr(pieces, "SENDERS_MAX", 50)
    joiner, messages = Joiner(), [cut(b"a" * 20_000, sender=str(it)) for it in range(100)]
    joined(joiner, [head for head, _ in messages])
    assert (joiner.abandoned, len(joiner._unfinished), len(joiner._latest)) == (90, 10, 50)
    assert len(joined(joiner, [tail for _, tail in messages[89:95]], now=59)) == 5

    joiner.expire(60)
    assert (joiner.abandoned, joiner._pieces) == (95, 0)


@pytest.mark.parametrize(
    "change",
    [
        *({name: None} for name in ("sender", "number", "index", "count", "data")),
        *({"data": it} for it in ("no base64", "é", "AAAA" * 4_001)),
        *({"sender": "s" * 65}, {"number": True}, {"index": -1}, {"index": 1}),
        *({"count": 10**6}, {"count": 2}),
    ],
    ids=lambda it: str(it)[:30],
)
def test_a_malformed_payload(change):
    (payload,) = split(b"data", "s", iter([1]))
    with pytest.raises(ValueError):  # noqa: PT011
        Piece.of(payload | change)
