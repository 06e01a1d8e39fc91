"""The manual's firewall rules, on every host of a lab."""

import re

import pytest

from tests.house.project import ROOT
from tests.lab.cluster import Cluster
from tests.lab.documented import block
from tests.lab.netlab import NetLab
from tests.lab.waiting import until

OPERATING = (ROOT / "discoagent/manual/operating.md").read_text(encoding="utf-8")
RULES, BEACON_RULES = re.findall(r"^```nft\n(.*?)^```", OPERATING, re.MULTILINE | re.DOTALL)
RUNBOOKS = ROOT / "discoagent/manual/runbooks.md"
CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), 2)"
SERVE = "import socket, time; s = socket.create_server(('', 22)); time.sleep(600)"
REJECT = """table inet rejecting { chain input {
    type filter hook input priority filter;
    tcp dport { 7800, 7801 } reject with icmp type %s; }; }"""
COUNT = """table inet counting { chain prerouting {
    type filter hook prerouting priority raw;
    icmp type destination-unreachable counter; }; }"""
# An agent may survive the first error, so wait for several.
REJECTIONS = 5


@pytest.mark.lab
def test_the_two_ports_are_restricted_and_no_other() -> None:
    """Agents find each other through it. The third host is outside the permitted network."""
    assert "10.0.0.0/24" in RULES
    with Cluster(3) as cluster:
        lab = cluster.lab
        for host in lab.hosts:
            lab.run(host, ["nft", "-f", "-"], RULES.replace("10.0.0.0", "10.77.0.0"))
        cluster.start()
        cluster.start_apps("web")

        lab.run(2, ["nft", "flush", "ruleset"])
        lab.run(2, ["nft", "-f", "-"], RULES.replace("10.0.0.0/24", NetLab.ipv4(1)))
        lab.popen(2, ["python3", "-c", SERVE])
        until(lambda: _connects(cluster, 3, 22), "another service to be reachable")
        assert [_connects(cluster, 1, port) for port in (7800, 7801)] == [True, True]
        assert [_connects(cluster, 3, port) for port in (7800, 7801)] == [False, False]


@pytest.mark.lab
def test_the_rules_and_the_runbook_protect_from_protocol_unreachable() -> None:
    """The seed rejects. Host 2 has the rules, and host 3 has run the runbook's command."""
    with Cluster(3) as cluster:
        lab = cluster.lab
        lab.run(1, ["nft", REJECT % "prot-unreachable"])
        lab.run(2, ["nft", "-f", "-"], RULES.replace("10.0.0.0", "10.77.0.0"))
        lab.run(3, ["sh", "-ec", block(RUNBOOKS, "A firewall aborts agents")])
        _assert_agents_survive_and_join(cluster)


@pytest.mark.lab
@pytest.mark.soak
@pytest.mark.parametrize(
    "rejection", ["admin-prohibited", "host-prohibited", "port-unreachable", "net-unreachable"]
)
def test_other_rejections_need_no_rule(rejection: str) -> None:
    with Cluster(2) as cluster:
        cluster.lab.run(1, ["nft", REJECT % rejection])
        _assert_agents_survive_and_join(cluster)


def _assert_agents_survive_and_join(cluster: Cluster) -> None:
    """Start the other agents while the seed's host rejects them, then let them join the seed."""
    hosts = cluster.others(1)
    for host in hosts:
        cluster.lab.run(host.number, ["nft", COUNT])
        host.start(cluster.seeds)
    until(lambda: min(_rejections(cluster, it.number) for it in hosts) >= REJECTIONS, "rejections")
    cluster.lab.run(1, ["nft", "delete table inet rejecting"])
    cluster.start(1)


def _rejections(cluster: Cluster, host: int) -> int:
    assert cluster[host].agent.process.poll() is None, f"the agent of host {host} ended"
    return icmp_errors(cluster.lab, host)


def icmp_errors(lab: NetLab, host: int) -> int:
    """Return how many the table COUNT has seen on a host."""
    table = lab.run(host, ["nft", "list table inet counting"])
    return int(re.findall(r"packets (\d+)", table)[0])


def _connects(cluster: Cluster, host: int, port: int) -> bool:
    argv = ["python3", "-c", CONNECT, NetLab.ipv4(2), str(port)]
    return cluster.lab.popen(host, argv, stderr=-3).wait(30) == 0
