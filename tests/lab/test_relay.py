"""The lab's far link: delay, jitter, loss, rate and queue."""

import socket
import time

import pytest

from tests.lab.netlab import NetLab
from tests.lab.relay import VNET_HEADER_BYTES, Direction, Link
from tests.lab.waiting import DEADLINE

pytestmark = pytest.mark.lab


def arrivals(link, frames):
    direction = Direction(seed=1)
    for _ in range(frames):
        direction.put(bytes(VNET_HEADER_BYTES + 1_000), link, now=0)
    return [due for due, _ in direction.frames]


def test_a_full_queue_drops_its_tail():
    link = Link(rtt_ms=200, bits_per_second=80_000, queue_ms=250)
    assert arrivals(link, 10) == pytest.approx([0.2, 0.3, 0.4])


def test_jitter_and_loss():
    times = arrivals(Link(rtt_ms=200, jitter_ms=20, loss_percent=10), 1_000)
    assert 870 < len(times) < 930
    assert (min(times), max(times)) == pytest.approx((0.08, 0.12), abs=0.001)


def test_a_connection_across_the_link():
    with NetLab(2) as lab, lab.socket(1) as near, lab.socket(2) as server:
        relay = lab.move_behind(Link(rtt_ms=100), 2)
        server.bind((lab.ipv4(2), 80))
        server.listen()
        began = time.monotonic()
        near.connect(server.getsockname())
        assert time.monotonic() - began >= 0.1

        relay.shape(Link(bits_per_second=400_000))
        with server.accept()[0] as far:
            far.settimeout(DEADLINE)
            for sender, receiver in ((near, far), (far, near)):
                assert sender.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 5) == b"cubic"
                began = time.monotonic()
                sender.sendall(bytes(10_000))
                with receiver.makefile("rb") as stream:
                    assert len(stream.read(10_000)) == 10_000
                assert time.monotonic() - began >= 0.2
            assert min(relay.delivered()) > 10_000

            lab.cut(1, 2)
            near.sendall(b"x")
            far.settimeout(0.3)
            with pytest.raises(TimeoutError):
                far.recv(1)
