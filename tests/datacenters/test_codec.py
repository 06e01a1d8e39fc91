"""Asks and Tells as bytes."""

from contextlib import suppress

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from discoagent.core.entry import Cause, Entry, Kind
from discoagent.datacenters import codec
from discoagent.datacenters.limits import WANTS_MAX
from discoagent.datacenters.messages import (
    Ask,
    Change,
    Cursor,
    Refusal,
    Refused,
    Remote,
    State,
    Tell,
    Update,
    ViewKey,
    Want,
)
from discoagent.wire.fields import WireError

WEB, TOPICS = ViewKey("west", Kind.SERVICE, "web"), ViewKey("west", Kind.PRESENCE)
CAUSE = Cause("registered", b"actor", 5)
ASK = Ask(7, (Want(WEB), Want(TOPICS, Cursor(1, 2), Cursor(1, 9), 3)), prompt=True, amends=6)
STEPS = {"1.2": (Entry(Kind.PRESENCE, "room é", "1.2", b"o", b"b"), CAUSE), "1.3": (None, CAUSE)}
CHANGE = Change("room é", "a", (3, 4), State.STEADY, codec.pack_host("[::1]:7800", {}), STEPS)
TELL = Tell(
    7,
    0.25,
    "west",
    99,
    (Update(TOPICS, Cursor(1, 9), Cursor(1, 2), 0.5, None, (CHANGE,), page=3, last=False),),
    (Refused(WEB, Refusal.LIMIT),),
    (Remote("north", 0.125, None, 1, 2, "no answer"),),
)
FRAMES = [(codec.encode_ask(ASK), codec.decode_ask), (codec.encode_tell(TELL), codec.decode_tell)]


def test_round_trip():
    assert [decode(frame) for frame, decode in FRAMES] == [ASK, TELL]
    assert msgpack.unpackb(CHANGE.host) == ["::1", {}]


def test_the_format_is_fixed():
    """Gateways of different releases talk to each other."""
    view, cursors = ["west", 2, ""], [1, 9, 1, 2]
    steps = [["1.2", True, b"o", b"b", *CAUSE], ["1.3", False, b"", b"", *CAUSE]]
    update = [*view, *cursors, 501, 0, 3, False, [["room é", "a", 3, 4, 2, CHANGE.host, steps]]]
    wants = [["west", 1, "web", 0, 0, 0, 0, 0], [*view, 1, 2, 1, 9, 3]]
    remotes = [["north", 125_001, 0, 1, 2, "no answer"]]

    assert [msgpack.unpackb(frame) for frame, _ in FRAMES] == [
        [1, 0, 7, True, False, wants, 6],
        [1, 1, 7, 250, "west", 99, [update], [["west", 1, "web", 2]], True, remotes],
    ]


@pytest.mark.parametrize(("frame", "decode"), FRAMES, ids=["ask", "tell"])
def test_appended_fields_are_skipped(frame, decode):
    def widened(record):
        return [*([*map(widened, it)] if type(it) is list else it for it in record), {"new": [1]}]

    assert decode(msgpack.packb(widened(msgpack.unpackb(frame)))) == decode(frame)


def test_rounding_never_makes_a_view_newer():
    update = Update(WEB, Cursor(1, 1), None, 0.000_1, 0.000_1)

    told = codec.decode_tell(codec.encode_tell(Tell(1, 0.000_9, "west", 0, (update,))))

    assert (told.held, told.updates[0].age, told.updates[0].steady_age) == (0, 0.001, 0.001)


@pytest.mark.parametrize(
    ("ask", "reason"),
    [
        (Ask(1, (Want(WEB), Want(WEB))), "duplicate"),
        (Ask(1, (Want(WEB._replace(kind=Kind.MEMBER)),)), "range"),
        (Ask(1, (Want(WEB._replace(name="\x1b")),)), "control"),
        (Ask(1, tuple(Want(WEB._replace(name=f"s{n}")) for n in range(WANTS_MAX + 1))), "length"),
    ],
)
def test_invalid_asks(ask, reason):
    with pytest.raises(WireError, match=f"^{reason}"):
        codec.decode_ask(codec.encode_ask(ask))


def test_a_view_of_one_name_has_no_other():
    update = Update(TOPICS._replace(name="lobby"), Cursor(1, 1), None, 0, 0, (CHANGE,))

    with pytest.raises(WireError, match=r"^reference"):
        codec.decode_tell(codec.encode_tell(Tell(1, 0, "west", 0, (update,))))


@given(st.sampled_from(FRAMES), st.integers(0, 200), st.integers(0, 4), st.binary(max_size=6))
def test_a_damaged_frame_raises_only_wire_errors(known, at, length, noise):
    frame, decode = known

    with suppress(WireError):
        assert type(decode(frame[:at] + noise + frame[at + length :])) is type(decode(frame))
