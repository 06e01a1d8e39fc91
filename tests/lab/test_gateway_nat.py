"""A gateway that is reached only through a host that translates both addresses."""

import contextlib
from pathlib import Path

import pytest

from discoagent import DatacenterUnreachable
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.lab.cluster import Cluster
from tests.lab.netlab import NetLab
from tests.lab.sites import CONFIG, WAN_KEY
from tests.lab.waiting import until

pytestmark = pytest.mark.lab

INSIDE, OUTSIDE = f"{NetLab.ipv4(2)}:7802", f"{NetLab.ipv4(3)}:9000"
NAT = f"""
table ip translation {{
    chain in {{
        type nat hook prerouting priority dstnat
        tcp dport 9000 dnat to {INSIDE}
    }}
    chain out {{
        type nat hook postrouting priority srcnat
        masquerade
    }}
}}
"""
GATEWAYS = {
    "east": f'remote = [{{name = "west", addresses = ["{OUTSIDE}"]}}]',
    "west": f'listen = "{INSIDE}"\nexport = ["web"]',
}


def test_a_gateway_behind_nat():
    with Cluster(3) as cluster:
        lab, key = cluster.lab, ClusterKey.new()
        east, west, _ = cluster.hosts
        lab.cut(1, 2)
        lab.run(3, ["sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"])
        lab.run(3, ["nft", "-f", "-"], NAT)
        for host, (name, gateway) in zip((east, west), GATEWAYS.items(), strict=True):
            write_new(Path(lab.path(host.number, WAN_KEY)), key)
            text = f'datacenter = "{name}"\n[gateway]\nkey_file = "{WAN_KEY}"\n{gateway}'
            Path(lab.path(host.number, CONFIG)).write_text(text, encoding="ascii")
            host.start([], "--config", CONFIG)
            until(host.is_ready, f"{name} to be ready")
        west.disco.register("web", port=80, static=True)

        def listed():
            with contextlib.suppress(DatacenterUnreachable):
                return east.disco.list("web", dc="west")

        (web,) = until(listed, "east to read west")
        assert (web.datacenter, web.address) == ("west", NetLab.ipv4(2))
