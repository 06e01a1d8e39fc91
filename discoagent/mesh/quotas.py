"""Quotas for other hosts: their connections to this agent, their messages, and unread answers.

libzmq accepts connections by itself and reports each with its descriptor to the socket's monitor.

If an address exceeds its quota, connections on which no message ever arrived are closed, else its
newest one. Otherwise a single host could use up the file descriptors, which the agent needs for its
peers and applications, and 40 kB of memory for each connection. (If connections arrive faster than
the monitor is read, libzmq's TCP listener waits for a free descriptor.)

libzmq does not report how much of its queues a peer has read, but the kernel counts the bytes that
the peer has acknowledged. The agent reads that count only when a host seems to exceed its quota.
"""

import contextlib
import resource
import socket
import time
from collections.abc import Callable, Container
from typing import NamedTuple

from discoagent.core.limits import PEER_CONNECTIONS_MAX, PEER_CONNECTIONS_PER_ADDRESS_MAX
from discoagent.mesh.tcp_connections import TcpConnection, borrowed, peer_of, round_trip
from discoagent.quota import Quota
from discoagent.system.troubles import Troubles

FILES_PER_PEER = 5  # its DEALER takes two, the other three connections one each
AVERAGE_AFTER = 20.0  # seconds from which on heartbeats outweigh the handshake in the average
SEARCH_INTERVAL = 1.0  # seconds between two searches for connections that are of no use
IDLE_SECONDS = 10.0  # within which a peer sends its first message, even on a busy host
BURST_SECONDS = 2.0  # in which a peer may send at once what it did not send before
SENDERS_MAX = 16_384
UNREAD_BYTES_MAX = 256 * 1024 * 1024  # for all peers together
COUNTED_BYTES_MIN = 1024  # smaller answers are not worth the time
READERS_MAX = 1_000  # connections that are counted before the agent looks which have ended
READ_INTERVAL = 0.1  # seconds between two looks at all of these
_MAPPED = bytes(10) + b"\xff\xff"
_NETWORK_BYTES = 8  # the network part of an IPv6 address: one host may have all addresses in it


class Accepted(NamedTuple):
    """A connection: the host that holds it, its other end, and when it was accepted."""

    holder: bytes
    peer: tuple[str, int]
    at: float


class PeerConnections:
    """The open connections to the ports, by descriptor, which may be reused after its end."""

    def __init__(
        self, port: int, count_refusal: Callable[[str], None], used: Container[int] = ()
    ) -> None:
        """`port` is the ROUTER's; `count_refusal` gets the socket that lost a connection.

        `used` has the descriptors on which the ROUTER has received messages.
        """
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        # Each port has its own quota, so that idle connections to one leave the other open.
        total = min(PEER_CONNECTIONS_MAX // 2, files // FILES_PER_PEER)
        each = PEER_CONNECTIONS_PER_ADDRESS_MAX // 2
        self._quotas = {"router": Quota[bytes](total, each), "pub": Quota[bytes](total, each)}
        self._open: dict[tuple[str, int], Accepted] = {}
        self._used = used
        self._ports = {"router": port, "pub": port + 1}
        self._count_refusal = count_refusal
        self._looked_at = 0.0
        self._refusals = Troubles("mesh")

    def close(self) -> None:
        """End the troubles with hosts that were over their quota."""
        self._refusals.clear()

    def accepted(self, role: str, descriptor: int) -> None:
        """Count a new connection to a socket, or shut it down."""
        self.ended(role, descriptor)
        peer = peer_of(descriptor, self._ports[role])
        if peer is None:  # it has ended, and its descriptor may have another use by now
            return
        holder, quota = network(peer[0]), self._quotas[role]
        if not quota.allows(holder):
            self._make_room()
        if quota.take(holder):
            self._open[role, descriptor] = Accepted(holder, peer, time.monotonic())
        else:
            _shut_down(descriptor)
            self._refuse(role, holder, peer[0])

    def ended(self, role: str, descriptor: int) -> str | None:
        """Remove a connection that has ended; return its peer's address if that is known."""
        known = self._open.pop((role, descriptor), None)
        if known is None:
            return None
        self._quotas[role].give_back(known.holder)
        return known.peer[0]

    def to(self, role: str) -> list[TcpConnection]:
        """Return the connections to a socket."""
        return [TcpConnection(at, it.peer) for (to, at), it in self._open.items() if to == role]

    def round_trips(self) -> dict[str, float]:
        """Return the seconds to each host that gets heartbeats, and back."""
        found: dict[str, float] = {}
        now = time.monotonic()
        for (role, descriptor), it in self._open.items():
            if role != "pub":
                continue
            seconds = round_trip(descriptor, it.peer, shortest=now - it.at < AVERAGE_AFTER)
            if seconds is not None:
                host = it.peer[0].removeprefix("::ffff:")
                found[host] = min(seconds, found.get(host, seconds))
        return found

    def _make_room(self) -> None:
        """Remove ended connections, close idle ones, and count those of peers by their address."""
        now = time.monotonic()
        if now - self._looked_at < SEARCH_INTERVAL:
            return
        self._looked_at = now
        used = self._used
        peers = {it.peer[0] for (_, each), it in self._open.items() if each in used}
        for (role, descriptor), it in list(self._open.items()):
            if peer_of(descriptor) != it.peer:
                self.ended(role, descriptor)
                continue
            # A subscriber sends no messages, but its host does on another connection.
            if it.peer[0] in peers and (role == "pub" or descriptor in used):
                # The hosts of a whole cluster may share one IPv6 network.
                own = _address(it.peer[0])
                if own != it.holder and self._quotas[role].take(own):
                    self._quotas[role].give_back(it.holder)
                    self._open[role, descriptor] = it._replace(holder=own)
            elif now - it.at > IDLE_SECONDS:
                _shut_down(descriptor)
                self.ended(role, descriptor)
                self._count_refusal(role)

    def _refuse(self, role: str, holder: bytes, host: str) -> None:
        self._count_refusal(role)
        self._refusals.report(
            (role, holder),
            f"{host} has {self._quotas[role].held(holder)} connections to port "
            f"{self._ports[role]}, the maximum for one host at the moment: closed its newest one",
            "block that host in the firewall; if so many agents have that address, raise "
            "LimitNOFILE= in the unit",
        )


class Rates:
    """The messages that each peer may still send: a token bucket. Large ones count as several."""

    def __init__(self, per_second: int) -> None:
        self._per_second = per_second
        self._left: dict[object, tuple[float, float]] = {}  # by peer: tokens, and when counted

    def allows(self, peer: object, cost: int, now: float) -> bool:
        """Return whether a message of this cost is within the peer's rate, and count it if so."""
        full = BURST_SECONDS * self._per_second
        left, at = self._left.get(peer, (full, now))
        left = min(full, left + (now - at) * self._per_second)
        allowed = left >= cost
        if len(self._left) >= SENDERS_MAX and peer not in self._left:
            self._left.clear()
        self._left[peer] = (left - cost if allowed else left, now)
        return allowed


class _Waiting:
    """The answers of one connection, and how many bytes its peer had acknowledged when counted."""

    __slots__ = ("acknowledged", "connection", "host", "size")

    def __init__(self, connection: TcpConnection, host: bytes) -> None:
        self.connection = connection
        self.host = host
        self.size = 0
        self.acknowledged = connection.bytes_acknowledged() or 0


class UnreadAnswers:
    """The size of the answers that wait, by connection and by host."""

    def __init__(self, total: int | None = None) -> None:
        self._quota = Quota[bytes](total or UNREAD_BYTES_MAX)
        self._waiting: dict[TcpConnection, _Waiting] = {}
        self._looked_at = 0.0

    def allows(self, connection: TcpConnection, size: int) -> bool:
        """Return whether an answer of this size may be queued for a peer, and count it if so."""
        if size < COUNTED_BYTES_MIN:
            return True
        waiting = self._waiting.get(connection)
        host = network(connection.peer[0]) if waiting is None else waiting.host
        if len(self._waiting) >= READERS_MAX or not self._quota.allows(host, size):
            self._look()
            if not self._quota.allows(host, size):
                return False
            waiting = self._waiting.get(connection)
        if waiting is None:
            waiting = self._waiting[connection] = _Waiting(connection, host)
        waiting.size += size
        self._quota.add(host, size)
        return True

    def _look(self) -> None:
        """Release what peers have read, and the answers of connections that have ended."""
        now = time.monotonic()
        if now - self._looked_at < READ_INTERVAL:
            return
        self._looked_at = now
        for waiting in list(self._waiting.values()):
            acknowledged = waiting.connection.bytes_acknowledged()
            read = waiting.size
            if acknowledged is not None:
                read = min(read, acknowledged - waiting.acknowledged)
                waiting.acknowledged = acknowledged
            waiting.size -= read
            self._quota.give_back(waiting.host, read)
            if not waiting.size:
                del self._waiting[waiting.connection]


def network(host: str) -> bytes:
    """Return the key of a host: its IPv4 address, or the network part of its IPv6 address."""
    return _address(host)[:_NETWORK_BYTES]


def _address(host: str) -> bytes:
    if ":" not in host:
        return socket.inet_aton(host)
    packed = socket.inet_pton(socket.AF_INET6, host.partition("%")[0])
    return packed[12:] if packed.startswith(_MAPPED) else packed


def _shut_down(descriptor: int) -> None:
    """End a connection; its owner sees that, and closes the descriptor."""
    with contextlib.suppress(OSError), borrowed(descriptor) as end:  # it has ended already
        end.shutdown(socket.SHUT_RDWR)
