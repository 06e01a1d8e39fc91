"""The limit on what a connection of the WAN has sent and the agent has not read.

libzmq's queues are unlimited (see `sockets.py`), and it collects a message of many parts unseen
until its last part, which may never come. The kernel counts each byte, though. The difference to
what the agent has read is the connection's backlog.
"""

from collections.abc import Iterable, Iterator
from operator import attrgetter

from discoagent.mesh.sockets import CURVE_BYTES
from discoagent.mesh.tcp_connections import TcpConnection

BACKLOG_BYTES_MAX = 8 * 1024 * 1024  # of one connection
BACKLOGS_BYTES_MAX = 32 * 1024 * 1024  # of all incoming connections, and of all outgoing ones
HANDSHAKE_BYTES = 2048  # at most; the agent never reads them
HEADER_BYTES = 9  # of a frame, at most
BEHIND_MAX = 1_000  # frames in a row behind which further ones waited
FRAMES_PER_SECOND = 5_000  # of one connection; each RATE_UNIT_BYTES count as another frame
RATE_UNIT_BYTES = 1024


class Inflow:
    """The bytes that have arrived on one connection."""

    def __init__(self, connection: TcpConnection) -> None:
        self.connection = connection
        self.received = 0
        self.backlog = 0
        self.proven = False  # a valid message has arrived
        self._read = HANDSHAKE_BYTES
        self._behind = 0

    def look(self) -> bool:
        """Update `received` and `backlog`; return False if the connection has ended."""
        received = self.connection.bytes_received()
        if received is None:
            return False
        self.received = received
        self._read = min(self._read, received + HANDSHAKE_BYTES)  # most headers are shorter
        self.backlog = max(received - self._read, 0)
        return True

    def read(self, size: int) -> bool:
        """Count a frame that the agent has read; return False if the connection has ended."""
        self._read += size + CURVE_BYTES + HEADER_BYTES
        is_open = self.look()
        self._behind = self._behind + 1 if self.backlog else 0
        return is_open

    @property
    def floods(self) -> bool:
        """True if the peer sends faster than the agent reads."""
        return self.backlog > BACKLOG_BYTES_MAX or self._behind > BEHIND_MAX


def flooding[F: Inflow](inflows: Iterable[F]) -> Iterator[F]:
    """Yield the connections to end, so that the backlogs are within their limits.

    Those stay first that have sent a valid message, and then those with the smallest backlog.
    """
    room = BACKLOGS_BYTES_MAX
    waiting = sorted(filter(attrgetter("backlog"), inflows), key=_dispensable)
    for inflow in waiting:
        if inflow.floods or inflow.backlog > room:
            yield inflow
        else:
            room -= inflow.backlog


def cost_of(size: int) -> int:
    """Return as how many frames one of this size counts in the rate of its connection."""
    return 1 + size // RATE_UNIT_BYTES


def _dispensable(inflow: Inflow) -> tuple[bool, int]:
    return not inflow.proven, inflow.backlog
