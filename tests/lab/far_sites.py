"""Two datacenters with a far or narrow link between them. East reads west."""

import contextlib
import json
from collections.abc import Iterator, Mapping
from pathlib import Path

from discoagent import Disco
from discoagent.client import Spec
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.lab.cluster import Cluster
from tests.lab.hosts import SOCKET, Host
from tests.lab.relay import Link
from tests.lab.sites import CLUSTER_KEY, CONFIG, WAN_KEY, wan_address
from tests.lab.waiting import DEADLINE, until
from tests.releases.running import Code

EAST_GATEWAYS, READER, WEST_GATEWAYS = (1, 2), 3, (4, 5)


class FarSites:
    """Each has two gateways. East has the plain agent `reader`. West has the service `small`."""

    def __init__(self, cluster: Cluster, link: Link, codes: Mapping[int, Code]) -> None:
        self.cluster, self.lab, self.reader = cluster, cluster.lab, cluster[READER]
        self.west = [cluster[it] for it in WEST_GATEWAYS]
        self.relay = self.lab.move_behind(link, *WEST_GATEWAYS)
        wan_key = ClusterKey.new()
        for hosts in (self.west, cluster.others(*WEST_GATEWAYS)):
            key = ClusterKey.new()
            for host in hosts:
                write_new(self.file(host, CLUSTER_KEY), key)
                write_new(self.file(host, WAN_KEY), wan_key)
                self.file(host, CONFIG).write_text(self._config(host, hosts), encoding="ascii")
                host.start_with("--config", CONFIG, code=codes.get(host.number))
            for host in hosts:
                until(host.is_ready, "an agent to be ready")
        self.register("small", 1)
        until(self._is_connected, "all gateways to answer")
        self.reader.disco.wait("small", dc="west", timeout=DEADLINE)

    def file(self, host: Host, path: str) -> Path:
        """Return a file of a host."""
        return Path(self.lab.path(host.number, path))

    def client(self, timeout: float = DEADLINE) -> Disco:
        """Return a new client of the reader."""
        return Disco(self.lab.path(READER, SOCKET), timeout=timeout)

    def register(self, service: str, count: int) -> None:
        """Register instances in west, and wait until both its gateways have them."""
        meta = {"note": "x" * 35}  # so that an instance has about 175 bytes
        specs = [
            Spec(service, id=f"i{it}", port=1 + it, meta=meta, static=True) for it in range(count)
        ]
        with Disco(self.lab.path(WEST_GATEWAYS[0], SOCKET), timeout=DEADLINE) as disco:
            disco.register_many(specs)
        until(lambda: len(self.west[1].disco.list(service)) == count, "the instances in west")

    def _is_connected(self) -> bool:
        return [(it.gateways, it.error) for it in self.reader.disco.datacenters()] == [
            (2, None)
        ] * 2

    def _config(self, host: Host, site: list[Host]) -> str:
        seeds = json.dumps([it.endpoint for it in site if it is not host])
        name = "west" if host in self.west else "east"
        lines = [
            f'node = "{host.node}"\nbind = "{host.endpoint}"\njoin = {seeds}',
            f'key_file = "{CLUSTER_KEY}"\ndatacenter = "{name}"',
        ]
        if host is not self.reader:
            lines.append(f'[gateway]\nkey_file = "{WAN_KEY}"')
        if host in self.west:
            lines.append(f'listen = "{wan_address(host)}"\nexport = ["*"]')
        elif host is not self.reader:
            addresses = json.dumps([wan_address(it) for it in self.west])
            lines.append(f'[[gateway.remote]]\nname = "west"\naddresses = {addresses}')
        return "\n".join(lines)


@contextlib.contextmanager
def far_sites(link: Link, codes: Mapping[int, Code] | None = None) -> Iterator[FarSites]:
    """Run the two datacenters. `codes` has releases by the number of their host."""
    with Cluster(5, arp_passes=True) as cluster:
        yield FarSites(cluster, link, codes or {})
