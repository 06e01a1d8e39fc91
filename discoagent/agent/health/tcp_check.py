"""The `tcp` check: a connection is accepted.

It uses a plain socket with the event loop: a thousand checks every five seconds are a small part of
a core, unlike with asyncio's streams.
"""

import asyncio
import errno
import os
import socket
from collections.abc import Callable

from discoagent.agent.health.host_names import Found, HostNames
from discoagent.agent.health.state import CheckOutcome
from discoagent.agent.health.targets import Barred
from discoagent.endpoints import is_literal
from discoagent.model.check import PASSING

Done = Callable[[CheckOutcome], None]
Cancel = Callable[[], None]


class Connecting:
    """One connection attempt. `done` is called once, unless it is cancelled first."""

    __slots__ = ("_barred", "_done", "_lookup", "_loop", "_socket", "_timer", "_where")

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        names: HostNames,
        where: tuple[str, int],
        timeout: float,
        done: Done,
        *,
        barred: Barred,
    ) -> None:
        self._loop = loop
        self._where = where
        self._barred = barred
        self._done = done
        self._socket: socket.socket | None = None
        self._lookup: asyncio.Future[Found] | None = None
        self._timer: asyncio.TimerHandle | None = None
        if is_literal(where[0]):
            self._connect([where], timeout)
            return
        until = loop.time() + timeout
        self._lookup = names.find(where[0], timeout)
        self._lookup.add_done_callback(lambda ended: self._found(ended, timeout, until))

    def cancel(self) -> None:
        """End the attempt; `done` is not called any more."""
        if self._timer is not None:
            self._timer.cancel()
        if self._lookup is not None:
            self._lookup.cancel()
            self._lookup = None
        if self._socket is not None:
            self._loop.remove_writer(self._socket)
            self._socket.close()
            self._socket = None

    def _found(self, ended: asyncio.Future[Found], timeout: float, until: float) -> None:
        if self._lookup is None:  # the attempt was cancelled
            return
        found = ended.result()
        if isinstance(found, CheckOutcome):
            self._end(found)
        else:
            self._timer = self._loop.call_at(until, self._give_up, timeout)
            self._connect([(host, self._where[1]) for host in found], timeout)

    def _connect(self, addresses: list[tuple[str, int]], timeout: float) -> None:
        """Connect to the first address; if that is refused, to the next one."""
        address, *others = addresses
        try:
            why = self._barred(address[0])
            code = errno.EACCES if why else self._begin(address)
        except OSError as error:  # no file descriptor is left, or `%eth7` is no interface
            self._end(CheckOutcome.of_error(error))
            return
        if why is not None:
            if others:
                self._connect(others, timeout)
            else:
                self._end(CheckOutcome.failed(why))
        elif code in (errno.EINPROGRESS, errno.EALREADY):
            if self._timer is None:
                self._timer = self._loop.call_later(timeout, self._give_up, timeout)
            assert self._socket is not None
            self._loop.add_writer(self._socket, self._writable, others, timeout)
        else:
            self._connected(code, others, timeout)

    def _begin(self, address: tuple[str, int]) -> int:
        """Begin to connect, and return the number of the system's error."""
        family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        self._socket = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        code = self._socket.connect_ex(address)
        if code == errno.EINPROGRESS:
            # A connection within this host is already established, as a second call shows.
            code = self._socket.connect_ex(address)
        return code

    def _writable(self, others: list[tuple[str, int]], timeout: float) -> None:
        assert self._socket is not None
        self._loop.remove_writer(self._socket)
        code = self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        self._connected(code, others, timeout)

    def _connected(self, code: int, others: list[tuple[str, int]], timeout: float) -> None:
        assert self._socket is not None
        if code in (0, errno.EISCONN) and is_to_itself(self._socket):
            code = errno.ECONNREFUSED
        self._socket.close()
        self._socket = None
        if code in (0, errno.EISCONN):
            self._end(CheckOutcome(PASSING, "connected"))
        elif others:
            self._connect(others, timeout)
        else:
            self._end(CheckOutcome.of_error(OSError(code, os.strerror(code))))

    def _give_up(self, timeout: float) -> None:
        self._timer = None
        self._end(CheckOutcome.failed(f"no connection within {timeout:g} s"))

    def _end(self, outcome: CheckOutcome) -> None:
        self.cancel()
        self._done(outcome)


def is_to_itself(connected: socket.socket) -> bool:
    """Return whether a socket is connected to itself: a simultaneous open, RFC 9293, 3.5.

    If no process listens, the kernel may give the socket the very port that it connects to on this
    host. This happens once in 28,000 times, and would let a dead service pass.
    """
    try:
        return bool(connected.getsockname() == connected.getpeername())
    except OSError:  # the other end has closed it, so it exists
        return False
