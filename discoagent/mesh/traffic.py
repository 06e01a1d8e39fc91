"""What the kernel has counted on the connections to peers, for a sync that is slow or stalls.

libzmq shows a message only once it is complete, so only the kernel knows that one is arriving.
"""

import contextlib
import socket
import struct
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from discoagent.mesh.inflow import HEADER_BYTES
from discoagent.mesh.sockets import CURVE_BYTES
from discoagent.mesh.tcp_connections import TcpConnection, borrowed, descriptors

Address = tuple[str, int]
ARRIVING_BYTES = 4096  # more than a handshake and some small answers
# Of `struct tcp_info` in <linux/tcp.h>: retransmits, total_retrans, bytes_acked, bytes_received.
_COUNTS = struct.Struct("=2xB97xI16xQQ")


@dataclass(slots=True)
class Traffic:
    """What has happened between this agent and a peer since the last measurement."""

    received: int = 0  # bytes of its answers
    delivered: int = 0  # bytes of our answers
    heartbeats_lost: int = 0  # packets of our heartbeats that were sent again
    answer_is_stuck: bool = False  # a packet of our answers was lost several times in a row


class _Connection(NamedTuple):
    own_port: int
    peer: Address


class _Counts(NamedTuple):
    timeouts: int  # in a row, of the oldest packet that is not acknowledged
    repeated: int
    acknowledged: int
    received: int


class TrafficGauge:
    """Measures the traffic of the agent whose ROUTER has this port.

    libzmq replaces a connection without a report of its descriptor, so all descriptors of the
    process are examined. That takes milliseconds in a large cluster: use it only for a stall.
    """

    def __init__(self, port: int) -> None:
        self._port = port
        self._last: dict[_Connection, _Counts] = {}

    def measure(self, peers: Collection[Address]) -> dict[Address, Traffic]:
        """Return the traffic with the agents at these addresses. Without any, it only forgets.

        A connection counts from its second measurement on. The connections that peers have made
        are known only by their hosts, so agents on one host share them.
        """
        found = {address: Traffic() for address in peers}
        at_host: dict[str, list[Traffic]] = {}
        for (host, _), traffic in found.items():
            at_host.setdefault(host, []).append(traffic)
        last, self._last = self._last, dict(_connections(at_host) if peers else ())
        for connection, now in self._last.items():
            before = last.get(connection, now)
            if connection.peer in found:
                found[connection.peer].received += now.received - before.received
            for traffic in at_host[connection.peer[0]]:
                if connection.own_port == self._port:
                    traffic.delivered += now.acknowledged - before.acknowledged
                    traffic.answer_is_stuck |= now.timeouts > 1
                elif connection.own_port == self._port + 1:
                    traffic.heartbeats_lost += now.repeated - before.repeated
        return found


class ArrivalGauge:
    """Measures how far the next message has come on the connections of some endpoints."""

    def __init__(self) -> None:
        self._marks: dict[str, int] = {}  # the kernel's count from which on bytes are new

    def measure(self, connections: Mapping[str, TcpConnection]) -> dict[str, int]:
        """Return the new bytes where they are at least `ARRIVING_BYTES`. Forget other endpoints."""
        marks, self._marks = self._marks, {}
        found = {}
        for endpoint, connection in connections.items():
            if (received := connection.bytes_received()) is None:
                continue
            mark = min(marks.get(endpoint, received), received)  # the connection may be a new one
            if received - mark >= ARRIVING_BYTES:
                found[endpoint], mark = received - mark, received
            self._marks[endpoint] = mark
        return found

    def read(self, endpoint: str, size: int) -> None:
        """Leave out a complete message: a stream of other answers must not look like progress."""
        if endpoint in self._marks:
            self._marks[endpoint] += size + CURVE_BYTES + HEADER_BYTES


def _connections(hosts: Collection[str]) -> Iterator[tuple[_Connection, _Counts]]:
    """Yield the TCP connections of this process to these hosts."""
    for descriptor in descriptors():
        with contextlib.suppress(OSError, struct.error), borrowed(descriptor) as end:
            peer = end.getpeername()
            if not isinstance(peer, tuple):
                continue
            host = str(peer[0]).removeprefix("::ffff:").partition("%")[0]
            if host in hosts:
                info = end.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _COUNTS.size)
                connection = _Connection(end.getsockname()[1], (host, peer[1]))
                yield connection, _Counts(*_COUNTS.unpack(info))
