"""Lost packets end no idle connection, and a vanished host still does.

The short form runs with `-m lab`, the rest with `-m soak`.
"""

import contextlib
import re
from pathlib import Path
from typing import NamedTuple

import pytest

from discoagent.model.cluster_key import ClusterKey, write_new
from tests.lab.cluster import PORT, Cluster
from tests.lab.netlab import NetLab
from tests.lab.sites import CLUSTER_KEY, CONFIG, WAN_KEY, WAN_PORT, wan_address
from tests.lab.waiting import SLACK, until, watched

ESTABLISHED = "01"  # a state of /proc/net/tcp
RARE_HEARTBEATS = [
    f"--set=timing.{setting}"
    for setting in ("heartbeat_interval=8s", "suspect_after=16s", "down_after=32s")
] + ["--set=timing.restart_grace=120s"]
BLOCKED = f"""table inet firewall {{
    chain inbound {{ type filter hook input priority 0; tcp dport {PORT} drop; }}
    chain outbound {{ type filter hook output priority 0; tcp sport {PORT} drop; }}
}}
"""


class Connection(NamedTuple):
    ports: tuple[int, int]
    unanswered: int  # probes


def network_file(host, name):
    return Path(f"/proc/{host.agent.process.pid}/net/{name}").read_text().splitlines()


def connections(host, port):
    """Return the host's established connections that have this port at either end."""
    found = []
    for line in network_file(host, "tcp")[1:]:
        _, own, peer, state, _, _, _, _, unanswered, *_ = line.split()
        ports = int(own[-4:], 16), int(peer[-4:], 16)
        if state == ESTABLISHED and port in ports:
            found.append(Connection(ports, int(unanswered)))
    return found


def aborts(cluster):
    """Return how many connections each host's kernel has given up."""
    tables = (map(str.split, network_file(host, "netstat")[:2]) for host in cluster.hosts)
    return [int(dict(zip(*table, strict=True))["TCPAbortOnTimeout"]) for table in tables]


def wait_until_idle(cluster, number):
    """Wait for the last messages of the start: a connection with data under way sends no probes."""

    def is_idle():
        table = cluster.lab.run(number, ["ss", "-tin", "sport", "=", f":{PORT}"])
        return min(map(int, re.findall(r"lastrcv:(\d+)", table)), default=0) > 4_000

    until(is_idle, "the connection to the host's port to be idle")


@pytest.mark.lab
def test_two_probes_in_a_row_are_lost():
    """An outage of a second can do that. Heartbeats pass, so that no message replaces a probe."""
    with Cluster(2) as cluster:
        cluster.start()
        wait_until_idle(cluster, 1)

        def unanswered():
            found = (it.unanswered for host in cluster.hosts for it in connections(host, PORT))
            return max(found, default=0)

        cluster.lab.run(1, ["nft", "-f", "-"], BLOCKED)
        until(lambda: unanswered() >= 2 or any(aborts(cluster)), "two probes to be lost")
        cluster.lab.run(1, ["nft", "flush", "ruleset"])
        until(lambda: not unanswered(), "a probe to be answered")

        assert aborts(cluster) == [0, 0]


@pytest.mark.soak
def test_the_connections_to_a_vanished_host_end():
    with Cluster(2, *RARE_HEARTBEATS, arp_passes=True) as cluster:
        cluster.start()
        watched(lambda: False, 2)  # until they are idle
        assert len(connections(cluster[1], PORT)) == 2
        cluster.lose_power(2)

        until(
            lambda: not connections(cluster[1], PORT) + connections(cluster[1], PORT + 1),
            "all four connections to end",
            8 + 5 + SLACK,  # the next heartbeat, which is never acknowledged
        )


@pytest.mark.soak
def test_a_stuck_connection_is_replaced_before_the_kernel_gives_it_up():
    """Host 5 keeps the links to its four peers, because it assumes that it is cut off itself."""
    with Cluster(5, arp_passes=True) as cluster:
        cluster.start()
        watched(lambda: False, 2)  # the last handshakes
        cluster.lab.isolate(5)

        until(
            lambda: not connections(cluster[5], PORT) + connections(cluster[5], PORT + 1),
            "all connections to end",
        )
        assert aborts(cluster)[4] == 2 * 4, "only those that the peers have made"


@pytest.mark.soak
def test_a_connection_that_only_its_listener_has_given_up_is_replaced():
    """Heartbeats pass all the time, so the peer has no reason to send a message."""
    with Cluster(2) as cluster:
        cluster.start()
        wait_until_idle(cluster, 1)

        def is_accepted():
            return any(it.ports[0] == PORT for it in connections(cluster[1], PORT))

        cluster.lab.run(1, ["nft", "-f", "-"], BLOCKED)
        until(lambda: not is_accepted(), "host 1 to give the connection up")
        cluster.lab.run(1, ["nft", "flush", "ruleset"])

        until(is_accepted, "host 2 to connect again", 5 + SLACK)


@contextlib.contextmanager
def two_datacenters():
    """Yield eight hosts in the east, of which the first is a gateway, and a gateway in the west."""
    keys = {CLUSTER_KEY: ClusterKey.new(), WAN_KEY: ClusterKey.new()}
    with Cluster(9) as cluster:
        east, west = cluster[1], cluster[9]
        for host in cluster.hosts:
            name, other, remote = ("west", "east", east) if host is west else ("east", "west", west)
            lines = [f'datacenter = "{name}"\nbind = "{host.endpoint}"\nkey_file = "{CLUSTER_KEY}"']
            if host in (east, west):
                lines += [
                    f'[gateway]\nlisten = "{wan_address(host)}"\nkey_file = "{WAN_KEY}"',
                    'export = ["web"]',
                    f'[[gateway.remote]]\nname = "{other}"\naddresses = ["{wan_address(remote)}"]',
                ]
            else:
                lines.append(f'join = ["{NetLab.ipv4(1)}:{PORT}"]')
            for path, key in keys.items():
                write_new(Path(cluster.lab.path(host.number, path)), key)
            Path(cluster.lab.path(host.number, CONFIG)).write_text("\n".join(lines))
            host.start_with("--config", CONFIG)
        until(
            lambda: all(it.is_ready() and len(it.alive()) == 8 for it in cluster.others(9)),
            "the east to know each other",
        )
        until(lambda: len(connections(west, WAN_PORT)) == 2, "the gateways to connect")
        yield cluster


@pytest.mark.soak
@pytest.mark.timeout(240)
def test_a_minute_of_light_loss():
    """The mesh and the WAN have the same connections afterwards."""
    with two_datacenters() as cluster:

        def all_connections():
            return {
                (host.number, it.ports)
                for host in cluster.hosts
                for port in (PORT, PORT + 1, WAN_PORT)
                for it in connections(host, port)
            }

        watched(lambda: False, 3)  # the last handshakes
        before = all_connections()
        cluster.lab.loss(3)
        watched(lambda: False, 60)

        assert aborts(cluster) == [0] * 9
        assert before <= all_connections()
