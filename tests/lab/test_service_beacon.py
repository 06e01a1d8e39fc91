"""Hosts find each other under the shipped unit, whose sandbox must permit that."""

import contextlib

import pytest

from discoagent import Disco
from discoagent.model.cluster_key import ClusterKey
from tests.lab.cluster import now
from tests.lab.fleet import SOCKET
from tests.lab.installed import installed, program
from tests.lab.netlab import NetLab
from tests.lab.waiting import SLACK, until
from tests.soak import in_soak

pytestmark = pytest.mark.lab

KEY = "/etc/discoagent/cluster.key"
LIST_HOSTS = """
import os, pathlib
assert "CapEff:\\t0000000000000000" in open("/proc/self/status").read()
assert os.getuid() != 0 and "NOTIFY_SOCKET" not in os.environ
(pathlib.Path.home() / "cache").write_text("written")
print("10.77.0.1 10.77.0.2")
"""


@pytest.mark.release_only("beacon")
@pytest.mark.parametrize(
    ("size", "entry", "drop_ins"),
    [
        (4, "beacon", ()),
        in_soak(12, "beacon", ()),
        (2, "exec=/usr/local/bin/list-hosts", ("10-owners.conf",)),
    ],
    ids=["beacon", "twelve beacons", "exec"],
)
def test_hosts_with_the_same_file_list_each_other(size, entry, drop_ins):
    config = f'bind = "0.0.0.0:7800"\njoin = ["{entry}"]\nkey_file = "{KEY}"\n'
    tree = {KEY: ClusterKey.new().to_text(), "/usr/local/bin/list-hosts": program(LIST_HOSTS)}
    with contextlib.ExitStack() as stack:
        lab = stack.enter_context(NetLab(size))
        boots = (
            installed(*drop_ins, config=config, tree=tree, within=lab.command(it, []))
            for it in lab.hosts
        )
        hosts = [stack.enter_context(it) for it in boots]
        for host in hosts[:-1]:
            host.check("systemctl", "start", "--no-block", "discoagent")
        for host in hosts:  # the last one starts when the others are ready
            started = now()
            host.check("systemctl", "start", "discoagent")
        discos = [stack.enter_context(Disco(str(it.path(SOCKET)), timeout=20)) for it in hosts]

        def alive(disco):
            return sum(it.state == "alive" for it in disco.members())

        left = started + 5 + SLACK - now()
        until(lambda: all(alive(it) == size for it in discos), "all to list all", left)
        print(f"{size} hosts list each other {now() - started:.1f} s after the last start")
        assert [it.status()["join"][0]["error"] for it in discos] == [None] * size
