"""`doctor` and the log of members behind a far, a full or a narrow link."""

import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest

from discoagent.model.cluster_key import ClusterKey, write_new
from tests.lab.cluster import PORT, Cluster
from tests.lab.netlab import NetLab
from tests.lab.relay import Link
from tests.lab.waiting import until

pytestmark = pytest.mark.lab

KEY_FILE = "/run/cluster.key"
LARGE = [f"{number:02}" + "x" * 50 for number in range(40)]  # 2 KB of tags
LARGE_BITS = 8 * sum(map(len, LARGE))
SINK = """
import socket
with socket.create_server(("", 9000)) as server:
    print(flush=True)
    connection, _ = server.accept()
    while connection.recv(1 << 16):
        pass
"""
SOURCE = """
import socket, sys
with socket.create_connection((sys.argv[1], 9000)) as connection:
    while True:
        connection.sendall(bytes(1 << 16))
"""


@contextmanager
def pair():
    """Yield two hosts that have met, and the relay of the link between them."""
    key = ClusterKey.new()
    with Cluster(2) as cluster:
        relay = cluster.lab.move_behind(Link(), 2)
        for host in cluster.hosts:
            write_new(Path(cluster.lab.path(host.number, KEY_FILE)), key)
            joins = ("--join", cluster.seeds[0]) if host.number > 1 else ()
            host.start_with("--key-file", KEY_FILE, "--bind", host.endpoint, *joins)
        cluster.wait_until_known()
        yield cluster, relay


def examined(cluster):
    """Return the findings of both hosts."""
    with ThreadPoolExecutor() as threads:
        return list(threads.map(lambda host: host.disco.examine(), cluster.hosts))


def assert_no_false_blame(findings):
    assert not [it for it in findings if re.search("firewall|open (both|that)|hangs", it.advice)]


def named_round_trip(findings):
    (peer,) = (it for it in findings if it.subject.startswith("peer "))
    named = re.search(r"round trip takes ([\d.]+) s", peer.text)
    assert named, peer
    return float(named[1])


@contextmanager
def changing(host, bits_per_second):
    """Register large instances at this rate."""
    stop = threading.Event()

    def register():
        for number in count():
            host.disco.register("large", id=str(number), tags=LARGE, static=True)
            if stop.wait(LARGE_BITS / bits_per_second):
                return

    with ThreadPoolExecutor() as threads:
        registering = threads.submit(register)
        try:
            yield
        finally:
            stop.set()
            registering.result()


@pytest.mark.release_only
@pytest.mark.parametrize("rtt", [2.0, pytest.param(1.2, marks=pytest.mark.soak)])
def test_the_round_trip_of_a_far_peer_is_named(rtt):
    with pair() as (cluster, relay):
        relay.shape(Link(rtt * 1000))

        for findings in examined(cluster):
            assert not [it for it in findings if it.state == "problem"]
            assert_no_false_blame(findings)
            assert rtt <= named_round_trip(findings) < rtt + 1


@pytest.mark.soak
def test_no_port_is_blamed_beside_a_bulk_transfer():
    with pair() as (cluster, relay):
        relay.shape(Link(40, bits_per_second=2e6, queue_ms=1500))
        sink = cluster.lab.popen(1, [sys.executable, "-c", SINK], stdout=subprocess.PIPE)
        with sink.stdout:
            sink.stdout.readline()
        cluster.lab.popen(2, [sys.executable, "-c", SOURCE, NetLab.ipv4(1)])
        until(
            lambda: any("round trip takes 1." in it.text for it in cluster[1].disco.examine()),
            "the transfer to fill the queue",
        )

        for _ in range(8):
            for findings in examined(cluster):
                assert_no_false_blame(findings)
                assert named_round_trip(findings) >= 0.5


@pytest.mark.soak
@pytest.mark.parametrize("port", [PORT, PORT + 1])
def test_a_port_of_a_far_peer_that_has_stopped_answering_is_blamed(port):
    rules = "table inet firewall { chain in { type filter hook input priority 0; %s; }; }"
    with pair() as (cluster, relay):
        relay.shape(Link(1200))
        cluster.lab.run(2, ["nft", "-f", "-"], rules % f"tcp dport {port} drop")

        until(
            lambda: any("open both ports" in it.advice for it in cluster[1].disco.examine()),
            "the advice to open the firewall",
        )


@pytest.mark.parametrize(
    ("rate", "excess"), [(500e3, 5), pytest.param(1e6, 1.5, marks=pytest.mark.soak)]
)
def test_a_lag_behind_a_narrow_link_is_named_until_it_ends(rate, excess):
    with pair() as (cluster, relay):
        near, far = cluster.hosts
        relay.shape(Link(80, bits_per_second=rate))
        with changing(near, excess * rate):
            until(lambda: any("changes of h1 arrive, but" in it for it in far.said()), "the lag")
            at_near, at_far = examined(cluster)
        relay.shape(Link())

        (lag,) = (it for it in at_far if it.subject == "lag")
        assert int(re.search(r"changes of h1 .* (\d+) s behind", lag.text)[1]) >= 10
        assert "narrow link" in lag.advice
        assert_no_false_blame(at_near + at_far)
        until(lambda: any("caught up with the changes of h1" in it for it in far.said()), "its end")
        assert "lag" not in {it.subject for it in far.disco.examine()}
