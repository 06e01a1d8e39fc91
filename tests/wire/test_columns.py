"""Reading many entries by columns, and heartbeats at once, equals reading field by field."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from discoagent.core.entry import Cause, Entry, Kind, MemberRecord
from discoagent.core.limits import BODY_BYTES_MAX, NAME_BYTES_MAX, NUMBER_MAX
from discoagent.core.membership import member_entry
from discoagent.core.messages import Delta, DeltaMessage, Envelope, Heartbeat, Page, SyncChunk
from discoagent.wire import chains, codec
from discoagent.wire.fields import WireError
from tests.wire.specimens import SENDER
from tests.wire.strategies import mutate, scramble


def frames(
    count: int, clock: int = 1_000, odd: Entry | None = None, kind=Kind.SERVICE
) -> list[bytes]:
    """Return a page and a delta of so many entries, the last at the dot 2 x count."""
    entries = {
        2 * at: Entry(kind, "web", f"w{at}", b"owner %d" % (at % 2), b"body")
        for at in range(1, count + 1)
    }
    if odd is not None:
        entries[3] = odd
    added = {dot: (it, Cause("registered", b"", dot % 3)) for dot, it in entries.items()}
    page, delta = Page(SENDER, 1, clock, entries), Delta(SENDER, 1, clock, added, {})
    return [
        codec.encode(it, SENDER) for it in (SyncChunk(1, True, (page,)), DeltaMessage((delta,)))
    ]


def outcome(frame: bytes, *, by_columns: bool) -> Envelope | str:
    """Return the message, or the reason for which the frame is refused."""
    with pytest.MonkeyPatch.context() as patch:
        if not by_columns:
            patch.setattr(chains, "COLUMN_ROWS_MIN", chains.COLUMN_ROWS_MAX + 1)
        try:
            return codec.decode(frame)
        except WireError as error:
            return str(error)


def test_instances_are_read_by_columns(monkeypatch: pytest.MonkeyPatch) -> None:
    """In several batches, without the reader of single entries."""
    expected = [outcome(frame, by_columns=False) for frame in frames(300, clock=600)]
    monkeypatch.delattr(chains, "_read_entry")

    assert list(map(codec.decode, frames(300, clock=600))) == expected


def test_metas_are_read_by_columns(monkeypatch):
    both = frames(20, odd=Entry(Kind.PRESENCE, "café:1", "1.2", b"", b""), kind=Kind.PRESENCE)
    expected = [outcome(frame, by_columns=False) for frame in both]
    monkeypatch.delattr(chains, "_read_entry")

    assert list(map(codec.decode, both)) == expected


@pytest.mark.parametrize("text", ["", "line\n", "\x85", "é" * (NAME_BYTES_MAX // 2 + 1)])
def test_one_invalid_meta_among_many(text):
    for names in ((text, "1.2"), ("room", text)):
        for frame in frames(20, odd=Entry(Kind.PRESENCE, *names, b"", b""), kind=Kind.PRESENCE):
            with pytest.raises(WireError, match=r"entry\.(name|id) has"):
                codec.decode(frame)


@pytest.mark.parametrize(
    ("clock", "odd"),
    [
        (399, None),
        (400, member_entry(MemberRecord("a:1", "1", labels={"zone": "a"}))),
        (400, Entry(Kind.PRESENCE, "room", "1.2", b"", b"")),
        (400, Entry(Kind.SERVICE, "web", "line\n", b"", b"")),
        (400, Entry(Kind.SERVICE, "", "w", b"", b"")),
        (400, Entry(Kind.SERVICE, "web", "w", b"", bytes(BODY_BYTES_MAX + 1))),
    ],
)
def test_one_odd_entry_among_many(clock: int, odd: Entry | None) -> None:
    """It is of another kind, or breaks a bound."""
    for frame in frames(200, clock, odd):
        assert outcome(frame, by_columns=True) == outcome(frame, by_columns=False)


@given(seed=st.integers(0, 2**32))
def test_a_changed_frame_has_one_meaning(seed: int) -> None:
    """Or it is refused with the same sentence."""
    random, count = Random(seed), chains.COLUMN_ROWS_MIN
    for frame in (frames(count) + frames(count, kind=Kind.PRESENCE)) * 2:
        for changed in (mutate(frame, random), scramble(frame, random)):
            assert outcome(changed, by_columns=True) == outcome(changed, by_columns=False)


def test_a_heartbeat_has_one_meaning() -> None:
    """With any byte changed, the quick reader returns the same one, or leaves it to `decode`."""
    heartbeat = Heartbeat(1, NUMBER_MAX - 1, 3, 4, 5, 6, 7)
    read, frame = codec.heartbeat_reader("c"), codec.encode(heartbeat, None)
    assert read(codec.topic("c") + frame) == heartbeat
    assert read(codec.topic("other") + frame) is None
    for place in range(len(frame)):
        changed = frame[:place] + b"\xfe" + frame[place + 1 :]
        found = read(codec.topic("c") + changed)
        assert found is None or found == codec.decode(changed).message
