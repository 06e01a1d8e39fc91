"""A swarm whose hosts have services of two instances each.

`python -m tests.benchmarks.kit.catalog_swarm CLUSTER HOSTS FIRST END`, for the instances with the
numbers from FIRST until before END.
"""

import sys

from discoagent.core.entry import Kind
from tests.benchmarks.kit.busy_swarm import BusySwarm
from tests.benchmarks.kit.swarm import main


class CatalogSwarm(BusySwarm):
    """Spreads the instances evenly over its hosts."""

    def __init__(self, cluster: str, hosts: int, first: str, end: str) -> None:
        super().__init__(cluster, hosts, "0", "0", "unbatched")
        for number in range(int(first), int(end)):
            self.peers[number % hosts].add(Kind.SERVICE, f"s{number // 2}", f"i{number}")
        for host in self.peers:
            host.push()


if __name__ == "__main__":
    main(CatalogSwarm, *sys.argv[1:])
