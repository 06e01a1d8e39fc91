"""The frames that a socket has not sent yet. No other socket waits for them."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress

from discoagent.channels.deadline import Deadline, deadline
from discoagent.channels.frames import POLICY_VIOLATION, SocketError

UNSENT_BYTES_MAX = 4 * 1024 * 1024
SEND_SECONDS_MAX = 10.0  # for the client to make room for the next frame


class NotReadingError(SocketError):
    """The client does not read, so it would not get a close frame either."""

    def __init__(self) -> None:
        super().__init__(POLICY_VIOLATION, "the client does not read")


class Outbox:
    """A queue of frames, which `run` sends in order.

    Replies and diffs cannot wait, so too many of them end the socket. A state may be of any size,
    so states are counted apart, and a join waits for `room`.
    """

    def __init__(self, send: Callable[[str], Awaitable[None]]) -> None:
        self._send = send
        self._frames: deque[tuple[str, bool]] = deque()
        self._bytes = self._state_bytes = 0
        self._filled = asyncio.Event()
        self._state_sent = asyncio.Event()
        self._sending: Deadline | None = None
        self._overflown = False

    def put(self, frame: str) -> None:
        """Queue a reply or a diff."""
        if self._bytes <= UNSENT_BYTES_MAX:
            self._bytes += len(frame)
            self._frames.append((frame, False))
            self._filled.set()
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
        self._state_bytes += len(frame)
        self._frames.append((frame, True))
        self._filled.set()

    async def run(self) -> None:
        """Send the frames. Raises NotReadingError, and what `send` raises."""
        with suppress(TimeoutError):
            async with deadline() as limit:
                while not self._overflown:
                    if self._frames:
                        await self._send_next(limit)
                    else:
                        self._filled.clear()
                        await self._filled.wait()
        raise NotReadingError

    async def _send_next(self, limit: Deadline) -> None:
        self._sending = limit
        limit.start(SEND_SECONDS_MAX)
        try:
            await self._send(self._take())
        finally:
            self._sending = None
            limit.stop()

    def _take(self) -> str:
        frame, is_state = self._frames.popleft()
        if is_state:
            self._state_bytes -= len(frame)
            self._state_sent.set()
        else:
            self._bytes -= len(frame)
        return frame
