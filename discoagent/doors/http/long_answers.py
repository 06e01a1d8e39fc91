"""Long answers, which stay in memory until their clients have read them.

That memory is limited. Equal answers, as those of blocking queries that wake together, share one
body. An answer that finds no room is dropped, and made again when there is room for it. Only while
answers wait does the door reset the clients that do not read.
"""

import asyncio
import fcntl
import struct
import termios
from collections.abc import Awaitable, Callable
from contextlib import suppress

from aiohttp import web

from discoagent.doors.http.answers import repeated
from discoagent.doors.http.connections import reset

LONG_BYTES = 64 * 1024  # a longer answer is sent in parts of this size
BUFFER_BYTES = 2 * LONG_BYTES  # that a connection holds beside the body
UNREAD_BYTES_MAX = 64 * 1024 * 1024  # of all unread answers
READ_SECONDS = 2.0  # for a client to read one part, while other answers wait


class _Sending:
    """One answer. While it has no `body`, its `size` is the room that it needs."""

    def __init__(self, transport: asyncio.Transport, size: int) -> None:
        self.transport = transport
        self.size = size
        self.body: bytes | None = None
        self.written = 0
        self.has_room = asyncio.Event()
        self._received = 0
        self._read_at = 0.0

    def begin(self, body: bytes) -> None:
        self.body, self.size = body, len(body)
        self._read_at = asyncio.get_running_loop().time()

    def is_stalled(self) -> bool:
        """Return whether the client has not read a part for too long."""
        if self.body is None or self.transport.is_closing():
            return False
        now, unsent = asyncio.get_running_loop().time(), _unsent(self.transport)
        received = self.written - self.transport.get_write_buffer_size() - unsent
        if not unsent or received >= self._received + LONG_BYTES:  # or the door itself is slow
            self._received, self._read_at = received, now
        return now - self._read_at >= READ_SECONDS


class LongAnswers:
    """The long answers that are being sent, and those that wait for room."""

    def __init__(self) -> None:
        self._admitted: dict[_Sending, None] = {}  # both with the oldest first
        self._waiting: dict[_Sending, None] = {}
        self._timer: asyncio.TimerHandle | None = None

    async def send(
        self,
        request: web.Request,
        response: web.StreamResponse,
        again: Callable[[], Awaitable[web.StreamResponse]],
    ) -> web.StreamResponse:
        """Send a response if it is long, and return it. `again` answers the request once more."""
        transport = request.transport
        if transport is None or request.method == "HEAD" or not (body := _take_long(response)):
            return response
        sending = _Sending(transport, len(body))
        try:
            # A PUT or DELETE has changed something, so it must not be repeated.
            if request.method in {"GET", "POST"} and not self._fits_now(body):
                del body
                await self._wait(sending)
                with repeated():
                    response = await again()
                if not (body := _take_long(response)):
                    return response
            body = self._shared(body) or body
            sending.begin(body)
            self._admitted[sending] = None
            self._admit()  # a shared body has freed its own room
            return await _write(request, response, sending)
        finally:
            self._admitted.pop(sending, None)
            self._waiting.pop(sending, None)
            self._admit()

    def _shared(self, body: bytes) -> bytes | None:
        """Return an equal body that is in memory already."""
        bodies = {id(it.body): it.body for it in self._admitted}
        return next((it for it in bodies.values() if it == body), None)

    def _fits_now(self, body: bytes) -> bool:
        if self._shared(body):
            return self._has_room(0)
        return not self._waiting and self._has_room(len(body))

    def _has_room(self, size: int) -> bool:
        """Return whether a further answer fits. One alone may be of any size."""
        sizes = {id(it.body or it): it.size for it in self._admitted}
        used = sum(sizes.values()) + len(self._admitted) * BUFFER_BYTES
        return not used or used + size + BUFFER_BYTES <= UNREAD_BYTES_MAX

    async def _wait(self, sending: _Sending) -> None:
        self._waiting[sending] = None
        self._admit()
        await sending.has_room.wait()

    def _admit(self) -> None:
        """Give the room that is free to those that wait."""
        while self._waiting and self._has_room((first := next(iter(self._waiting))).size):
            self._admitted[first] = self._waiting.pop(first)
            first.has_room.set()
        if self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(READ_SECONDS / 8, self._make_room)

    def _make_room(self) -> None:
        """Reset the oldest clients that do not read, as far as answers wait for their room."""
        self._timer = None
        for sending in [it for it in self._admitted if it.is_stalled()]:
            if self._waiting:
                reset(sending.transport, "a long answer")
                del self._admitted[sending]
                self._admit()
        self._admit()


def _take_long(response: web.StreamResponse) -> bytes | None:
    """Remove a long body from its response, and return it."""
    if not isinstance(response, web.Response):
        return None
    body = response.body
    if not isinstance(body, bytes) or len(body) <= LONG_BYTES:
        return None
    response.body = None
    return body


async def _write(
    request: web.Request, response: web.StreamResponse, sending: _Sending
) -> web.StreamResponse:
    """Send an answer in parts, so that its connection needs no copy of the body."""
    assert sending.body is not None
    sent = web.StreamResponse(status=response.status, headers=response.headers)
    sent.content_length = sending.size
    with suppress(ConnectionError):
        await sent.prepare(request)
        for place in range(0, sending.size, LONG_BYTES):
            sending.written = min(place + LONG_BYTES, sending.size)
            await sent.write(sending.body[place : sending.written])
        await sent.write_eof()
    return sent


def _unsent(transport: asyncio.Transport) -> int:
    """Return the bytes that the kernel holds for a client.

    Its buffer may have megabytes, so a slow client reads for long before the door can write again.
    """
    answer = fcntl.ioctl(transport.get_extra_info("socket").fileno(), termios.TIOCOUTQ, bytes(4))
    return int(struct.unpack("i", answer)[0])
