"""The connections of the clients.

The number of connections is limited, and so is the memory of unread answers.
Otherwise clients could use up all files that the door may open, so that it could not reach a
restarted agent, or all memory, by not reading long answers. At a limit the door closes the oldest
connection that is idle, or whose answer is unread.
"""

import asyncio
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from aiohttp import web

from discoagent.doors.program import CONNECTIONS_REMEDY
from discoagent.system.troubles import Troubles

LONG_BYTES = 64 * 1024  # of an answer that counts as unread until it is sent
UNREAD_BYTES_MAX = 64 * 1024 * 1024  # of all unread answers

_not_reading = Troubles("connections")


class Connections:
    """All connections of the door."""

    def __init__(self, most: int) -> None:
        """`most`: the number of connections that may be open."""
        self._most = most
        self._at_limit = Troubles("connections")
        self._busy: set[asyncio.Transport] = set()
        self._unread: dict[asyncio.Transport, int] = {}

    def accepting(self, server: web.Server) -> Callable[[], asyncio.BaseProtocol]:
        """Return the function that makes the protocol of each new connection of a server."""

        def accept() -> asyncio.BaseProtocol:
            present = server.connections
            if len(present) >= self._most:
                for transport in (it.transport for it in present):
                    if transport and transport not in self._busy and not transport.is_closing():
                        transport.abort()
                        self._report_limit("closes idle ones")
                        break
                else:
                    self._report_limit("refuses new ones")
                    return _Refused()
            return server()

        return accept

    def _report_limit(self, effect: str) -> None:
        text = f"{self._most} connections are open, the maximum, so the door {effect}"
        self._at_limit.report(effect, text, CONNECTIONS_REMEDY)

    @contextmanager
    def answering(self, request: web.Request) -> Iterator[None]:
        """Count a connection as busy during the block, so that it stays open."""
        transport = request.transport
        if transport is None:
            yield
            return
        self._busy.add(transport)
        try:
            yield
        finally:
            self._busy.discard(transport)

    async def send(self, request: web.Request, response: web.StreamResponse) -> web.StreamResponse:
        """Send a long answer in parts, so that it is in memory only once; return the response."""
        body = response.body if isinstance(response, web.Response) else None
        transport = request.transport
        long = isinstance(body, bytes) and len(body) > LONG_BYTES and request.method != "HEAD"
        if not long or transport is None:
            return response
        assert isinstance(body, bytes)
        sent = web.StreamResponse(status=response.status, headers=response.headers)
        sent.content_length = len(body)
        self._unread[transport] = len(body)
        while sum(self._unread.values()) > UNREAD_BYTES_MAX and len(self._unread) > 1:
            oldest = next(iter(self._unread))
            del self._unread[oldest]
            reset(oldest, "a long answer")
        try:
            with suppress(ConnectionError):
                await sent.prepare(request)
                for place in range(0, len(body), LONG_BYTES):
                    await sent.write(body[place : place + LONG_BYTES])
                await sent.write_eof()
        finally:
            self._unread.pop(transport, None)
        return sent


class _Refused(asyncio.Protocol):
    """A connection that is closed immediately."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Close it."""
        transport.close()


def reset(transport: asyncio.Transport, unread: str) -> None:
    """Reset the connection of a client that does not read; the kernel drops the unread data."""
    host, *_ = transport.get_extra_info("peername") or ("an unknown address",)
    text = f"reset the connection of a client at {host} that does not read {unread}"
    _not_reading.report((host, unread), text, "find out whether that client hangs or is overloaded")
    with suppress(OSError):  # it is closed already
        transport.get_extra_info("socket").setsockopt(
            socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
        )
    transport.abort()
