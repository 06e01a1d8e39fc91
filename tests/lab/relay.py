"""A network link between two interfaces, for kernels without netem: relay.py A B.

It copies frames both ways through packet sockets, which carry virtio headers so that offloaded
checksums survive. Each line of input has a `Link` as JSON, which applies from then on. The reply is
a line with the bytes delivered so far, from A to B and from B to A.
"""

import contextlib
import json
import random
import select
import socket
import sys
import time
from collections import deque
from typing import NamedTuple

SOL_PACKET, PACKET_VNET_HDR, PACKET_IGNORE_OUTGOING, SO_RCVBUFFORCE = 263, 15, 23, 33
ETH_P_ALL = 3
VNET_HEADER_BYTES = 10
FRAME_BYTES_MAX = 1 << 17


class Link(NamedTuple):
    """Each direction has half of `rtt_ms`, and its own jitter, loss, rate and queue."""

    rtt_ms: float = 0
    jitter_ms: float = 0  # the delay varies by up to this much, without reordering
    loss_percent: float = 0
    bits_per_second: float | None = None
    queue_ms: float = 250  # a frame that would wait longer for the rate is dropped


class Direction:
    """The frames on their way in one direction."""

    def __init__(self, seed: int) -> None:
        self.frames: deque[tuple[float, bytes]] = deque()
        self.delivered_bytes = 0
        self._busy_until = 0.0
        self._random = random.Random(seed)

    def put(self, frame: bytes, link: Link, now: float) -> None:
        """Queue a frame, or drop it."""
        sent = now
        if link.bits_per_second:
            if self._busy_until - now > link.queue_ms / 1000:
                return
            seconds = (len(frame) - VNET_HEADER_BYTES) * 8 / link.bits_per_second
            sent = self._busy_until = max(self._busy_until, now) + seconds
        if self._random.random() * 100 >= link.loss_percent:
            delay_ms = link.rtt_ms / 2 + self._random.uniform(-link.jitter_ms, link.jitter_ms)
            self.frames.append((sent + delay_ms / 1000, frame))

    def deliver(self, target: socket.socket, now: float) -> None:
        """Send the frames that are due."""
        while self.frames and self.frames[0][0] <= now:
            with contextlib.suppress(OSError):  # the interface is down or full: the frame is lost
                self.delivered_bytes += target.send(self.frames.popleft()[1]) - VNET_HEADER_BYTES


def port(interface: str) -> socket.socket:
    """Open one end of the link."""
    opened = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)  # receives nothing before `bind`
    opened.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    opened.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 << 20)
    with contextlib.suppress(PermissionError):  # beyond `rmem_max`, or a burst would be loss
        opened.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 8 << 20)
    opened.bind((interface, ETH_P_ALL))
    opened.setblocking(False)
    return opened


def relay(a: socket.socket, b: socket.socket) -> None:
    """Carry frames until the input ends."""
    link, directions = Link(), {a: Direction(1), b: Direction(2)}
    while True:
        due = min((it.frames[0][0] for it in directions.values() if it.frames), default=None)
        pause = None if due is None else max(0.0, due - time.monotonic())
        readable, _, _ = select.select([sys.stdin, a, b], [], [], pause)
        now = time.monotonic()
        for source in readable:
            if source is not sys.stdin:
                directions[source].put(source.recv(FRAME_BYTES_MAX), link, now)
            elif line := sys.stdin.readline():
                link = Link(*json.loads(line))
                print(*(it.delivered_bytes for it in directions.values()), flush=True)
            else:
                return
        directions[a].deliver(b, now)
        directions[b].deliver(a, now)


class Relay:
    """Controls a running relay."""

    def __init__(self, process, link: Link) -> None:
        self._process = process
        self.shape(link)

    def shape(self, link: Link) -> None:
        """Change the link. Frames that are under way keep their times."""
        self._link = link
        self.delivered()

    def delivered(self) -> tuple[int, int]:
        """Return the bytes of Ethernet frames that have arrived at the far and at the near side."""
        print(json.dumps(self._link), file=self._process.stdin, flush=True)
        far, near = map(int, self._process.stdout.readline().split())
        return far, near


if __name__ == "__main__":
    relay(port(sys.argv[1]), port(sys.argv[2]))
