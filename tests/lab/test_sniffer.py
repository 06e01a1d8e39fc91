"""A program that reads all packets on the wire between agents with a cluster key."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.agent.harness import Cluster
from tests.agent.keyed import KeyedCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.lab

SECRETS = (b"sniffed-service", b"sniffed-instance", b"sniffed-value", b"sniffed-node")
ALL_PROTOCOLS = 3  # ETH_P_ALL, as socket(2) wants it


@contextmanager
def sniffer() -> Iterator[list[bytes]]:
    """Yield the packets on the loopback interface, complete at the end of the block."""
    packets: list[bytes] = []
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ALL_PROTOCOLS)) as tap:
        tap.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * 1024 * 1024)
        tap.bind(("lo", 0))
        tap.setblocking(False)
        yield packets
        while True:
            try:
                packets.append(tap.recv(128 * 1024))
            except BlockingIOError:
                return


@pytest.mark.parametrize("kind", [KeyedCluster, Cluster])
def test_what_a_sniffer_reads(kind: type[Cluster]) -> None:
    """No name and no value; without a key, all of them."""
    with (
        sniffer() as packets,
        kind("sniffed-node", "b") as cluster,
        cluster["sniffed-node"].raw() as a,
        cluster["b"].raw() as b,
    ):
        a.register("sniffed-service", id="sniffed-instance", meta={"key": "sniffed-value"})
        wait_until(lambda: b.list("sniffed-service"))

    wire = b"".join(packets)
    assert len(wire) > 1_000
    assert [it for it in SECRETS if it in wire] == ([] if kind is KeyedCluster else list(SECRETS))
