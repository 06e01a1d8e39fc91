"""The connections of the clients.

Their number is limited. Otherwise clients could use up all files that the door may open, so that it
could not reach a restarted agent. At the limit the door closes the oldest connection that is idle.
"""

import asyncio
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from aiohttp import web

from discoagent.doors.http.access import OPEN
from discoagent.doors.program import CONNECTIONS_REMEDY
from discoagent.system.troubles import Troubles

_not_reading = Troubles("connections")


class Connections:
    """All connections of the door."""

    def __init__(self, most: int) -> None:
        """`most`: the number of connections that may be open."""
        self._most = most
        self._at_limit = Troubles("connections")
        self._busy: set[asyncio.Transport] = set()
        self._server: web.Server | None = None

    def accepting(self, server: web.Server) -> Callable[[], asyncio.Protocol]:
        """Return the function that makes the protocol of each new connection of a server."""
        self._server = server

        def accept() -> asyncio.Protocol:
            present = server.connections
            if len(present) >= self._most:
                for transport in (it.transport for it in present):
                    if transport and self.is_idle(transport) and not transport.is_closing():
                        transport.abort()
                        self._report_limit("closes idle ones")
                        break
                else:
                    self._report_limit("refuses new ones")
                    return RefusedConnection()
            return server()

        return accept

    def places_free(self) -> int:
        """Return how many further connections may open before the limit is reached."""
        return self._most - (len(self._server.connections) if self._server else 0)

    def is_idle(self, transport: asyncio.Transport) -> bool:
        """Return whether a connection may be closed to make room for another."""
        return transport not in self._busy

    def _report_limit(self, effect: str) -> None:
        text = f"{self._most} connections are open, the maximum, so the door {effect}"
        self._at_limit.report(effect, text, CONNECTIONS_REMEDY)

    @contextmanager
    def answering(self, request: web.Request) -> Iterator[None]:
        """Count a connection as busy during the block, so that it stays open."""
        transport = request.transport
        if transport is None or request.path in OPEN:  # without a token nobody may hold a place
            yield
            return
        self._busy.add(transport)
        try:
            yield
        finally:
            self._busy.discard(transport)


class RefusedConnection(asyncio.Protocol):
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
