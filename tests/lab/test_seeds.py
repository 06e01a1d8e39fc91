"""Seeds: one, by address or by name, is enough for all hosts to find each other."""

import pytest

from tests.lab.cluster import PORT, Cluster
from tests.lab.netlab import NetLab
from tests.lab.waiting import until

pytestmark = pytest.mark.lab


@pytest.mark.parametrize("ipv6", [False, True], ids=["IPv4", "IPv6"])
def test_one_seed_is_enough(ipv6: bool) -> None:
    """Four hosts with the first as their seed see each other and all registrations."""
    with Cluster(4, ipv6=ipv6) as cluster:
        cluster.start()
        cluster.start_apps("web")
        addresses = {found["node"]: found["address"] for found in cluster[4].view()}

    address = NetLab.ipv6 if ipv6 else NetLab.ipv4
    assert addresses == {f"h{number}": address(number) for number in range(1, 5)}


def test_a_chain_of_seeds() -> None:
    """Each joins the one before it; the first and the last find each other, too."""
    with Cluster(4) as cluster:
        for host in cluster.hosts:
            host.start([cluster[host.number - 1].endpoint] if host.number > 1 else [])
        cluster.wait_until_known()
        cluster.start_apps("web")


def test_a_seed_s_name_stands_for_every_address() -> None:
    """A name with a dead address, a strange one and a live one leads to the live one."""
    with Cluster(3, seeds=[f"seeds.lab:{PORT}"]) as cluster:
        lab = cluster.lab
        known = [(address, "seeds.lab") for address in ("10.77.0.99", lab.ipv4(3), lab.ipv4(1))]
        for host in cluster.hosts:
            lab.name_addresses(host.number, known)
        cluster.start(1, 2)
        cluster[3].start(cluster.seeds)
        cluster.wait_until_known()
        cluster.start_apps("web")


def test_a_name_is_looked_up_again() -> None:
    """A seed that moves is found at its new address, by agents that have been running alone."""
    with Cluster(3, seeds=[f"seed.lab:{PORT}"]) as cluster:
        lab = cluster.lab
        lab.name_addresses(2, [("10.77.0.99", "seed.lab")])
        cluster[2].start(cluster.seeds)
        cluster[2].agent.line("serving alone")
        cluster[3].start([])
        lab.name_addresses(2, [(lab.ipv4(3), "seed.lab")])

        cluster.wait_until_known()


def test_every_address_advertises_the_one_towards_the_seed() -> None:
    """Bound to every address, a host is reached by the one that leads to its seed."""
    with Cluster(3) as cluster:
        for host in cluster.hosts:
            host.endpoint = f"0.0.0.0:{PORT}" if host.number > 1 else host.endpoint
            host.start(cluster.seeds if host.number > 1 else [])
        cluster.wait_until_known()
        cluster.start_apps("web")
        addresses = {found["node"]: found["address"] for found in cluster[1].view()}

    assert addresses == {f"h{number}": NetLab.ipv4(number) for number in range(1, 4)}


def test_a_host_gets_another_address() -> None:
    """Bound to every address, its agent notices it, and advertises the new one."""
    with Cluster(3) as cluster:
        cluster[3].endpoint = f"0.0.0.0:{PORT}"
        cluster.start()
        cluster.start_apps("web")
        lab = cluster.lab
        lab.run(3, ["ip", "address", "flush", "dev", "eth0"])
        lab.run(3, ["ip", "address", "add", "10.77.0.33/24", "dev", "eth0"])

        def addresses() -> set[str]:
            return {it.address for it in cluster[1].disco.members() if it.state == "alive"}

        until(lambda: f"10.77.0.33:{PORT}" in addresses(), "the new address")
        cluster.wait_until_known()
        assert cluster[3].disco.status()["reported_down_by"] == []


def test_a_host_that_reaches_no_peer_gets_another_address() -> None:
    """No peer can report it, so the agent has to see that its host has lost the former one."""
    with Cluster(2) as cluster:
        cluster[2].endpoint = f"0.0.0.0:{PORT}"
        cluster[2].start(cluster.seeds)
        cluster[2].agent.line("serving alone")
        cluster.lab.run(2, ["ip", "address", "flush", "dev", "eth0"])
        cluster.lab.run(2, ["ip", "address", "add", "10.77.0.22/24", "dev", "eth0"])

        assert cluster[2].agent.line("address has changed from .* to ([0-9.]+)")[1] == "10.77.0.22"
