"""The limit on messages of the mesh that peers have begun and not finished.

libzmq collects a message of many parts unseen until its last part, which may never come. As on the
WAN (`inflow.py`), the kernel's count of a connection is compared with what the agent has read. But
real messages may wait here for a busy agent. So the difference is judged only when the socket has
run empty, or has served the other connections in turn: then no complete message explains it.

A large mesh has many connections, so the kernel is asked only after the agent's memory has grown:
by 2 MiB, and by 16 KiB more for each connection, up to 32 MiB. A start grows all the time.

The agent looks twice a second, and less often while it is overloaded. So it may also hold what the
network delivers in between, about 60 MiB for each Gbit/s. Small parts take more memory than their
size: without a cluster key, empty parts take about 30 times their size on the wire.
"""

import os
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from discoagent.core.limits import CHUNK_BYTES_MAX, MESSAGE_BYTES_MAX
from discoagent.mesh.inflow import BACKLOGS_BYTES_MAX, HANDSHAKE_BYTES, HEADER_BYTES
from discoagent.mesh.sockets import CURVE_BYTES
from discoagent.mesh.tcp_connections import TcpConnection, cookie_of

SLACK_BYTES = 64 * 1024  # libzmq decodes 8 KiB at a time
GROWTH_BYTES = 2 * 1024 * 1024  # of the agent's memory, from one count to the next
GROWTH_BYTES_EACH, GROWTH_BYTES_MAX = 16 * 1024, 32 * 1024 * 1024  # for each connection; in all
SHORT_FRAME_BYTES_MAX, SHORT_HEADER_BYTES = 255, 2
BYTES_MAX = {
    "router": MESSAGE_BYTES_MAX + SLACK_BYTES,
    "dealer": MESSAGE_BYTES_MAX + SLACK_BYTES,
    "sub": SLACK_BYTES,
}
# Smaller ones are outside the limit for all together: each peer may be answering with a chunk.
SHARED_BYTES_MIN = {"router": 0, "dealer": 2 * CHUNK_BYTES_MAX, "sub": 0}


class Source(NamedTuple):
    """A connection, the kind of its socket, and the name by which the transport reads that."""

    role: str
    socket: str
    connection: TcpConnection


@dataclass(slots=True)
class _Account:
    cookie: bytes  # tells the connection from a later one with its descriptor
    read: int = HANDSHAKE_BYTES


class _Suspect(NamedTuple):
    source: Source
    account: _Account
    taken: int  # bytes that libzmq had taken from the kernel
    read: int  # the account at that time


@dataclass(slots=True)
class _Case:
    """The suspects of one socket. After `turns` further messages each connection has had one."""

    suspects: list[_Suspect] = field(default_factory=list)
    turns: int = 0


class Unfinished:
    """Ends the connections on which too much has arrived that is no complete message."""

    def __init__(
        self, sources: Callable[[], Iterable[Source]], on_ended: Callable[[str, str], None]
    ) -> None:
        """`sources` returns all connections; `on_ended` gets the socket's kind and the host."""
        self.encrypted = False
        self._sources = sources
        self._on_ended = on_ended
        self._accounts: dict[int, _Account] = {}  # by descriptor
        self._cases: dict[str, _Case] = {}  # by socket
        self._held: dict[Source, int] = {}  # within their own limit, since the last count
        self._memory = _memory() or 0  # the least since the last count
        self._connections = 0  # at the last count

    def read(self, socket: str, descriptor: int, size: int) -> None:
        """Count a frame that the agent has read."""
        # Heartbeats are many, so they are spared the system call: see `renew`.
        account = (socket == "sub" and self._accounts.get(descriptor)) or self._account(descriptor)
        if self.encrypted:
            size += CURVE_BYTES
        account.read += size + (
            HEADER_BYTES if size > SHORT_FRAME_BYTES_MAX else SHORT_HEADER_BYTES
        )
        if self._cases and (case := self._cases.get(socket)):
            case.turns -= 1
            if case.turns < 0:
                del self._cases[socket]
                self._judge(it for it in case.suspects if it.account.read == it.read)

    def bytes_read(self, descriptor: int) -> int:
        """Return how much the agent has read of a connection, in bytes on the wire."""
        return self._account(descriptor).read

    def renew(self, descriptor: int) -> None:
        """Process that a subscription with this descriptor has begun or ended."""
        self._account(descriptor)

    def look(self) -> list[str]:
        """Ask the kernel if the memory has grown; return the sockets that must be read now."""
        memory = _memory()
        if memory is not None:
            growth = min(GROWTH_BYTES + self._connections * GROWTH_BYTES_EACH, GROWTH_BYTES_MAX)
            if memory < self._memory + growth:
                self._memory = min(self._memory, memory)
                return []
            self._memory = memory
        cases: dict[str, _Case] = {}
        sources = list(self._sources())
        self._connections = len(sources)
        for source in sources:
            case = cases.setdefault(source.socket, _Case())
            case.turns += 2
            account = self._account(source.connection.descriptor)
            taken = source.connection.bytes_taken()
            if taken is not None and taken > account.read:
                case.suspects.append(_Suspect(source, account, taken, account.read))
        self._held.clear()
        self._cases = {socket: case for socket, case in cases.items() if case.suspects}
        return list(self._cases)

    def emptied(self, socket: str) -> None:
        """Process that a socket has no further message."""
        if self._cases and (case := self._cases.pop(socket, None)):
            self._judge(case.suspects)

    def _judge(self, suspects: Iterable[_Suspect]) -> None:
        for source, account, taken, _ in suspects:
            size = taken - account.read
            if self._account(source.connection.descriptor) is not account:  # it has ended
                continue
            if size > BYTES_MAX[source.role]:
                self._end(source)
            elif size > SHARED_BYTES_MIN[source.role]:
                self._held[source] = size
        excess = sum(self._held.values()) - BACKLOGS_BYTES_MAX
        for source in sorted(self._held, key=self._held.__getitem__, reverse=True):
            if excess <= 0:
                break
            excess -= self._held.pop(source)
            self._end(source)

    def _end(self, source: Source) -> None:
        source.connection.end()  # then libzmq frees the parts
        self._on_ended(source.role, source.connection.peer[0])

    def _account(self, descriptor: int) -> _Account:
        if (cookie := cookie_of(descriptor)) is None:  # it has ended
            self._accounts.pop(descriptor, None)
            return _Account(b"")
        account = self._accounts.get(descriptor)
        if account is None or account.cookie != cookie:
            account = self._accounts[descriptor] = _Account(cookie)
        return account


def _memory() -> int | None:
    """Return the resident and the mapped bytes of this process together; None if unknown.

    The first miss what is swapped out, and the second what the allocator uses again.
    """
    try:
        descriptor = os.open("/proc/self/statm", os.O_RDONLY)
    except OSError:  # no descriptor is left
        return None
    try:
        _, resident, _, _, _, mapped, *_ = os.read(descriptor, 256).split()
    finally:
        os.close(descriptor)
    return (int(resident) + int(mapped)) * os.sysconf("SC_PAGE_SIZE")
