"""Services that outlive their agents, beside an agent of the previous release."""

import json
import socket
from contextlib import ExitStack

import pytest

from tests.lab.cluster import Cluster, now
from tests.lab.test_service_proxies import FIREWALL
from tests.lab.waiting import SLACK, until, watched
from tests.releases.known import PREVIOUS, checkout
from tests.releases.running import Code

pytestmark = pytest.mark.lab

DOWN_AFTER = 4.0
SILENT_PORT = 6.5  # seconds until a kept instance goes, in the manual
ELSEWHERE = "192.0.2.1"
COUNTER = f"""
table ip counted {{
    chain outgoing {{
        type filter hook output priority 0
        ip daddr {ELSEWHERE} counter
        tcp dport 5432 counter
    }}
}}
"""


def start(cluster, previous, tmp_path):
    """Start all agents and applications; the hosts `previous` run the previous release."""
    code = Code(checkout(PREVIOUS, tmp_path), PREVIOUS.version)
    for host in cluster.hosts:
        flags = "--insecure", "--bind", host.endpoint, "--join", cluster.seeds[0]
        host.start_with(*flags, code=code if host.number in previous else None)
    cluster.wait_until_known()
    cluster.start_apps()


def serve(cluster, number, service, stack, port=5432):
    listener = stack.enter_context(cluster.lab.socket(number, socket.AF_INET, socket.SOCK_STREAM))
    listener.bind((cluster.lab.ipv4(number), port))
    listener.listen()
    cluster[number].disco.register(service, id="1", port=port, static=True)
    return listener


def packets(lab, number):
    """Return how many packets the host has sent to `ELSEWHERE`, and to the service's port."""
    listed = json.loads(lab.run(number, ["nft", "-j", "list", "table", "ip", "counted"]))
    rules = (it["rule"]["expr"] for it in listed["nftables"] if "rule" in it)
    return [it[-1]["counter"]["packets"] for it in rules]


def test_a_host_without_power_is_hidden_as_soon_as_by_the_previous_release(tmp_path):
    with Cluster(3) as cluster, ExitStack() as stack:
        start(cluster, {2}, tmp_path)
        serve(cluster, 3, "db", stack)
        cluster.wait_until_listed({"db/1@h3"})
        begin = now()

        cluster.lose_power(3)

        ours, theirs = (
            cluster[it].app.wait_for("removed", "db/1@h3", begin, DOWN_AFTER + SLACK)
            for it in (1, 2)
        )
        assert ours.seen < theirs.seen + SLACK  # a kept instance would take `SILENT_PORT` more


@pytest.mark.release_only
def test_a_firewall_then_a_successor_then_a_power_cut(tmp_path):
    """Hosts 3 and 4 have the servers, and the agent of host 3 is of the previous release."""
    with Cluster(4) as cluster, ExitStack() as stack:
        lab, caller = cluster.lab, cluster[1]
        start(cluster, {3}, tmp_path)
        serve(cluster, 3, "db", stack)
        serve(cluster, 4, "web", stack, port=80)
        cluster[3].disco.register("other", id="1", address=ELSEWHERE, port=5432, static=True)
        stack.enter_context(cluster[3].disco.track("room", "alice"))
        cluster.wait_until_listed({"db/1@h3", "other/1@h3", "web/1@h4"})
        until(lambda: caller.disco.presence("room"), "the user to be online")
        lab.run(1, ["ip", "route", "add", ELSEWHERE, "via", lab.ipv4(3)])
        lab.run(1, ["nft", "-f", "-"], COUNTER)
        assert not watched(lambda: any(packets(lab, 1)), 2.0)
        begin = now()

        for number in (1, 2):
            lab.run(number, ["nft", "-f", "-"], FIREWALL.format(f"{lab.ipv4(3)}, {lab.ipv4(4)}"))

        until(lambda: caller.states()["h3"] == caller.states()["h4"] == "down", "the verdicts")
        assert caller.listing() == {"db/1@h3", "web/1@h4"}
        assert not caller.disco.presence("room")
        elsewhere, attempts = packets(lab, 1)
        assert elsewhere == 0 < attempts

        serve(cluster, 2, "db", stack)
        caller.app.wait_for("removed", "db/1@h3", begin)
        assert caller.listing() == {"db/1@h2", "web/1@h4"}

        lost_at = now()
        cluster.lose_power(4)
        caller.app.wait_for("removed", "web/1@h4", lost_at, SILENT_PORT + SLACK)
        assert [(it.kind, it.name) for it in caller.app.changes(begin)] == [
            ("removed", "other/1@h3"),
            ("added", "db/1@h2"),
            ("removed", "db/1@h3"),
            ("removed", "web/1@h4"),
        ]


@pytest.mark.soak
def test_a_kept_server_with_a_full_accept_queue_stays_until_its_host_loses_power():
    with Cluster(2) as cluster, ExitStack() as stack:
        lab, caller = cluster.lab, cluster[1]
        cluster.start()
        cluster.start_apps()
        serve(cluster, 2, "db", stack).listen(0)
        cluster.wait_until_listed({"db/1@h2"})
        assert not watched(lambda: not caller.listing(), 3.0)  # only heartbeats prove an address
        cluster[2].kill_agent()
        until(lambda: caller.states()["h2"] == "down", "the verdict")
        assert caller.listing() == {"db/1@h2"}

        waiting = stack.enter_context(lab.socket(1, socket.AF_INET, socket.SOCK_STREAM))
        waiting.setblocking(False)  # an attempt that the agent closed late may be queued already
        waiting.connect_ex((lab.ipv4(2), 5432))
        until(lambda: lab.run(2, ["ss", "-Hltn", "sport = 5432"]).split()[1] == "1", "a full queue")
        assert not watched(lambda: not caller.listing(), 12.0)

        lost_at = now()
        cluster.lose_power(2)
        caller.app.wait_for("removed", "db/1@h2", lost_at, SILENT_PORT + SLACK)
