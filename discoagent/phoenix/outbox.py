"""The frames that a socket has not sent yet. No other socket waits for them."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Hashable
from contextlib import suppress
from enum import Enum, auto
from functools import lru_cache
from typing import NamedTuple

from discoagent.phoenix.deadline import Deadline, deadline
from discoagent.phoenix.frames import (
    POLICY_VIOLATION,
    SocketError,
    byte_length,
    to_version_1,
    with_join_ref,
)

# Beyond this many bytes of replies and diffs, the socket is closed. The `presence_state` frames may
# take as much again; beyond that, further joins wait.
UNSENT_BYTES_MAX = 4 * 1024 * 1024
UNSENT_MESSAGE_BYTES_MAX = 1024 * 1024
UNSENT_OVERHEAD = 128  # bytes that the objects of an unsent message take beyond its text
SEND_SECONDS_MAX = 10.0  # for the client to make room for the next frame
MESSAGES_PER_PASS = 512  # that a socket sends; then other tasks get their turn

_size = lru_cache(maxsize=16)(byte_length)  # many sockets queue the same frame


class Kind(Enum):
    """The limit that a frame counts towards."""

    REPLY_OR_DIFF = auto()
    STATE = auto()
    MESSAGE = auto()
    MISSED = auto()


class Unsent(NamedTuple):
    """A frame in a queue. That of a message is one object in the queues of all sockets."""

    frame: str
    kind: Kind
    join_ref_json: str | None = None  # inserted when sending, so that queues share a diff's text


class NotReadingError(SocketError):
    """The client does not read, so it would not get a close frame either."""

    def __init__(self) -> None:
        super().__init__(POLICY_VIOLATION, "the client does not read")


class Outbox:
    """A queue of frames, which `run` sends in order.

    Replies and diffs cannot wait, so too many of them end the socket. A state may be of any size,
    so states are counted apart, and a join waits for `room`.

    Messages never end the socket: too many of them are dropped. They may also fill the network's
    buffers, so a socket that has had one may take any time for a frame.
    """

    def __init__(self, send: Callable[[str], Awaitable[None]]) -> None:
        self._send = send
        self._frames: deque[Unsent] = deque()
        self._bytes = self._state_bytes = self._message_bytes = 0
        self._had_message = False
        self._messages_sent = 0  # since the last pause of `run` for other tasks
        self._missed: dict[Hashable, bool] = {}  # the `skip` of each unsent one, in their order
        self._filled = asyncio.Event()
        self._state_sent = asyncio.Event()
        self._sending: Deadline | None = None
        self._overflown = False

    def use_version_1(self) -> None:
        """Translate each frame when it is sent, so that the queues still share their text."""
        send = self._send
        self._send = lambda frame: send(to_version_1(frame))

    def put(self, frame: str, join_ref_json: str | None = None) -> None:
        """Queue a reply, or a diff with the `join_ref` of its channel."""
        if self._bytes <= UNSENT_BYTES_MAX:
            self._bytes += _size(frame)
            self._append(Unsent(frame, Kind.REPLY_OR_DIFF, join_ref_json))
        elif not self._overflown:
            self._overflown = True
            if self._sending is not None:
                self._sending.start(0)

    async def room(self) -> None:
        """Wait until a state may be queued."""
        while self._state_bytes > UNSENT_BYTES_MAX:
            self._state_sent.clear()
            await self._state_sent.wait()

    def put_state(self, frame: str) -> None:
        """Queue a state."""
        self._state_bytes += byte_length(frame)
        self._append(Unsent(frame, Kind.STATE))

    def put_message(self, message: Unsent) -> bool:
        """Queue a message; return False if there is no room for it."""
        if self._message_bytes >= UNSENT_MESSAGE_BYTES_MAX:
            return False
        self._had_message = True
        self._message_bytes += _size(message.frame) + UNSENT_OVERHEAD
        self._append(message)
        return True

    def put_missed(self, channel: Hashable, missed: Unsent, *, skip: bool = False) -> None:
        """Queue a channel's `missed`, unless one is still unsent.

        With `skip`, the channel drops its messages until then. Otherwise a slow client would get
        every few messages, with gaps that no `missed` marks.
        """
        if channel not in self._missed:
            self._append(missed)
        self._missed[channel] = skip or self.is_skipping(channel)

    def is_skipping(self, channel: Hashable) -> bool:
        """Return whether a channel has an unsent `missed` that stands for its further messages."""
        return self._missed.get(channel, False)

    def _append(self, unsent: Unsent) -> None:
        self._frames.append(unsent)
        self._filled.set()

    async def run(self) -> None:
        """Send the frames. Raises NotReadingError, and what `send` raises."""
        with suppress(TimeoutError):
            async with deadline() as limit:
                while not self._overflown:
                    if self._messages_sent >= MESSAGES_PER_PASS:
                        self._messages_sent = 0
                        await asyncio.sleep(0)  # `send` does not pause while the network has room
                    elif self._frames:
                        await self._send_next(limit)
                    else:
                        self._filled.clear()
                        await self._filled.wait()
        raise NotReadingError

    async def _send_next(self, limit: Deadline) -> None:
        self._sending = limit
        if not self._had_message:
            limit.start(SEND_SECONDS_MAX)
        try:
            await self._send(self._take())
        finally:
            self._sending = None
            limit.stop()

    def _take(self) -> str:
        frame, kind, join_ref_json = self._frames.popleft()
        if kind is Kind.REPLY_OR_DIFF:
            self._bytes -= _size(frame)
        elif kind is Kind.MESSAGE:
            self._message_bytes -= _size(frame) + UNSENT_OVERHEAD
            self._messages_sent += 1
        elif kind is Kind.STATE:
            self._state_bytes -= byte_length(frame)
            self._state_sent.set()
        else:
            del self._missed[next(iter(self._missed))]
        return frame if join_ref_json is None else with_join_ref(frame, join_ref_json)
