"""Agents dial lost peers forever, and find them as soon as they can be reached."""

import pytest

from tests.lab.cluster import PORT, Cluster, now
from tests.lab.dials import begin_to_count, counted
from tests.lab.netlab import NetLab
from tests.lab.waiting import until, watched

LOST = 16
SECONDS = 8
DIALS_MAX = 20  # a second, to all together
LOST_AT_ONCE = ("--set", "timing.isolation_grace=0s", "--set", "timing.restart_grace=0s")


def demand_dialled(cluster: Cluster, host: int, lost: list[int]) -> None:
    """Demand that each of the lost is dialled every second from there, and all within bounds."""
    lab = cluster.lab
    begin_to_count(lab, host)
    begin = now()
    watched(lambda: False, SECONDS)
    dials = counted(lab, host)
    seconds = now() - begin

    assert dials.keys() == {NetLab.ipv4(number) for number in lost}
    assert min(dials.values()) >= SECONDS - 1
    assert dials.total() <= DIALS_MAX * seconds


@pytest.mark.release_only
@pytest.mark.timeout(180)
@pytest.mark.parametrize(
    "beyond_a_router",
    [
        pytest.param(True, marks=pytest.mark.lab, id="hangs"),
        pytest.param(False, marks=pytest.mark.soak, id="fails"),
    ],
)
def test_the_lost_are_dialled_every_second(beyond_a_router: bool) -> None:
    """Also if each dial hangs or fails after seconds, and after a restart of the dialling agent."""
    with Cluster(2 + LOST, *LOST_AT_ONCE, arp_passes=beyond_a_router) as cluster:
        cluster.start()
        lost = [host.number for host in cluster.others(1, 2)]
        cluster.lose_power(*lost)
        down = dict.fromkeys((f"h{number}" for number in lost), "down")
        for host in (cluster[1], cluster[2]):
            until(
                lambda host=host: host.states() == {"h1": "alive", "h2": "alive"} | down,  # type: ignore[misc]
                f"all but two to be down at {host.node}",
            )
        demand_dialled(cluster, 2, lost)

        cluster[2].kill_agent()
        cluster.start(2)
        demand_dialled(cluster, 2, lost)

        cluster.lab.heal()
        cluster.start(lost[0])


@pytest.mark.lab
def test_one_of_a_lost_host_s_addresses_refuses() -> None:
    """It listens at the other one, and does not know that it is down: its peers have to find it.

    A host that is cut off from four peers waits, and greets none of them.
    """
    with Cluster(5) as cluster:
        lab = cluster.lab
        for host in cluster.hosts:
            addresses = [(address(5), "five.lab") for address in (lab.ipv6, lab.ipv4)]
            lab.name_addresses(host.number, addresses)
        cluster.start(1, 2, 3, 4)
        cluster[5].start(cluster.seeds, "--advertise", f"five.lab:{PORT}")
        cluster.wait_until_known()
        lab.isolate(5)
        for host in cluster.others(5):
            until(lambda host=host: host.states()["h5"] == "down", "h5 to be down")  # type: ignore[misc]
        lab.heal()

        cluster.wait_until_known()
