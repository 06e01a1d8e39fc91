"""ZMTP on the local socket: bytes cut anywhere, nonsense, and real ZeroMQ sockets."""

import re
from collections.abc import Iterable
from contextlib import suppress
from itertools import pairwise

import pytest
import zmq
from hypothesis import given
from hypothesis import strategies as st

from discoagent.api.zmtp import OPENING, MessageReader, ProtocolError, framed
from tests.agent.harness import AgentProcess

SIZE_MAX = 1_000
PING = b"\4\x0b\4PING\0\0word"
PONG = b"\4\x09\4PONGword"


def read(pieces: Iterable[bytes]) -> tuple[list[bytes], MessageReader]:
    """Feed a new reader piece by piece; return the messages."""
    reader = MessageReader(SIZE_MAX)
    messages: list[bytes] = []
    for piece in pieces:
        reader.feed(piece)
        while (message := reader.next()) is not None:
            messages.append(message)
        assert not reader.more
        assert reader.held <= SIZE_MAX + 64
    return messages, reader


def cut(data: bytes, places: Iterable[int]) -> list[bytes]:
    """Cut data at these places."""
    ends = sorted({place % (len(data) + 1) for place in places} | {0, len(data)})
    return [data[start:end] for start, end in pairwise(ends)]


@given(
    st.lists(st.binary(max_size=300) | st.binary(min_size=250, max_size=SIZE_MAX), max_size=20),
    st.lists(st.integers(min_value=0)),
)
def test_messages_come_whole(messages: list[bytes], places: list[int]) -> None:
    """Wherever the bytes are cut. Pings are answered."""
    data = OPENING + PING + b"".join(map(framed, messages)) + PING
    found, reader = read(cut(data, places))
    assert found == messages
    assert reader.replies == [PONG, PONG]
    assert reader.held == 0


@given(st.binary(max_size=200), st.lists(st.integers(min_value=0)), st.booleans())
def test_nonsense_is_refused_or_waited_for(noise: bytes, places: list[int], opened: bool) -> None:
    """No other exception is raised, and few bytes are stored."""
    with suppress(ProtocolError):
        read(cut(OPENING * opened + noise, places))


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (b"GET / HTTP/1.1\r\n", "not ZeroMQ"),
        (OPENING[:10] + b"\1", "ZMTP 1; the agent needs ZMTP 3"),
        (OPENING[:12] + b"CURVE".ljust(52, b"\0"), "security mechanism"),
        (OPENING[:64] + framed(b"early"), "before the handshake"),
        (OPENING[:64] + b"\4\6\5ERROR", "no READY"),
        (OPENING + framed(bytes(SIZE_MAX + 1)), f"{SIZE_MAX + 1} bytes, {SIZE_MAX} are allowed"),
        (OPENING + b"\2" + b"\xff" * 8, "are allowed"),
        (OPENING + b"\x10\0", "flags 0x10"),
    ],
)
def test_refusals(data: bytes, words: str) -> None:
    """Each with its reason."""
    with pytest.raises(ProtocolError, match=re.escape(words)):
        read([data])


def test_several_frames_are_one_empty_message() -> None:
    """A request has one frame; the local API refuses this one."""
    several = b"\1\1a" + b"\1\0" + b"\0\1b"
    assert read([OPENING, several, framed(b"one"), several])[0] == [b"", b"one", b""]


@pytest.mark.parametrize(
    ("option", "value"), [(zmq.HEARTBEAT_IVL, 10), (zmq.ROUTING_ID, b"a name of its own")]
)
def test_sockets_of_libzmq(agent: AgentProcess, option: int, value: int | bytes) -> None:
    """With options that change the handshake or add commands."""
    with zmq.Context() as context, context.socket(zmq.DEALER) as client:
        client.linger = 0
        client.set(zmq.HEARTBEAT_TIMEOUT, 15_000)  # or it hangs up if a pong takes one interval
        client.set(option, value)
        client.connect(f"ipc://{agent.socket}")
        for _ in range(3):
            client.send(b"\x94\1\1\xa4ping\x80")
            assert client.poll(15_000)
            assert client.recv() == b"\x93\1\0\x81\xa4node\xa1a"
