"""The manual's firewall rules, on every host of a lab."""

import re

import pytest

from tests.house.project import ROOT
from tests.lab.cluster import Cluster
from tests.lab.netlab import NetLab
from tests.lab.waiting import until

OPERATING = (ROOT / "discoagent/manual/operating.md").read_text(encoding="utf-8")
CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), 2)"
SERVE = "import socket, time; s = socket.create_server(('', 22)); time.sleep(600)"


@pytest.mark.lab
def test_the_two_ports_are_restricted_and_no_other() -> None:
    """Agents find each other through it. The third host is outside the permitted network."""
    (rules,) = re.findall(r"^```nft\n(.*?)^```", OPERATING, re.MULTILINE | re.DOTALL)
    assert "10.0.0.0/24" in rules
    with Cluster(3) as cluster:
        lab = cluster.lab
        for host in lab.hosts:
            lab.run(host, ["nft", "-f", "-"], rules.replace("10.0.0.0", "10.77.0.0"))
        cluster.start()
        cluster.start_apps("web")

        lab.run(2, ["nft", "flush", "ruleset"])
        lab.run(2, ["nft", "-f", "-"], rules.replace("10.0.0.0/24", NetLab.ipv4(1)))
        lab.popen(2, ["python3", "-c", SERVE])
        until(lambda: _connects(cluster, 3, 22), "another service to be reachable")
        assert [_connects(cluster, 1, port) for port in (7800, 7801)] == [True, True]
        assert [_connects(cluster, 3, port) for port in (7800, 7801)] == [False, False]


def _connects(cluster: Cluster, host: int, port: int) -> bool:
    argv = ["python3", "-c", CONNECT, NetLab.ipv4(2), str(port)]
    return cluster.lab.popen(host, argv, stderr=-3).wait(30) == 0
