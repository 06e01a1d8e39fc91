"""Short outages, one after the other: every agent outlives them, and they leave nothing.

The short form runs with `-m lab`, the full figures with `-m soak`.
"""

import itertools
import operator
import os
import random
from collections.abc import Callable

import pytest

from tests.lab.cluster import Cluster, now, running
from tests.lab.waiting import until, watched
from tests.soak import in_soak

REST = 0.8  # seconds between two outages: some links are up again, some are not
SHORTEST, LONGEST = 3.0, 9.0
PAUSE = 0.05  # seconds between two changes
ROOM = 2  # descriptors of connections that come and go

Outage = Callable[[Cluster, int], None]


def a_host(cluster: Cluster, turn: int) -> None:
    """Cut one host off from all its peers."""
    cluster.lab.isolate(turn % len(cluster.hosts) + 1)


def two_links(cluster: Cluster, turn: int) -> None:
    """Cut one host off from two of its peers."""
    size = len(cluster.hosts)
    for other in (1, 2):
        cluster.lab.cut(turn % size + 1, (turn + other) % size + 1)


def one_way(cluster: Cluster, turn: int) -> None:
    """Drop the frames from one host to two of its peers, and none in the other direction."""
    size = len(cluster.hosts)
    for other in (1, 2):
        cluster.lab.cut(turn % size + 1, (turn + other) % size + 1, one_way=True)


def change(cluster: Cluster) -> None:
    """Let every agent push a change to its peers."""
    for host in cluster.hosts:
        host.disco.register("db", port=80, static=True, meta={"at": str(now())})


def descriptors(cluster: Cluster) -> list[int]:
    """Return how many descriptors each agent has open."""
    return [len(os.listdir(f"/proc/{it.agent.process.pid}/fd")) for it in cluster.hosts]


@pytest.mark.release_only
@pytest.mark.parametrize("busy", [in_soak(False), True], ids=["idle", "busy"])
@pytest.mark.parametrize(
    "count",
    [
        pytest.param(3, marks=pytest.mark.lab),  # one of each kind
        pytest.param(100, marks=[pytest.mark.soak, pytest.mark.timeout(1800)]),
    ],
)
def test_short_outages(count: int, busy: bool) -> None:
    """Of one host, of two of its links, of one way of these; under changes, and without."""
    luck = random.Random(count)
    kinds = itertools.cycle([a_host, two_links, one_way])
    with running(5) as cluster:
        change(cluster)
        before = descriptors(cluster)
        for turn in range(count):
            next(kinds)(cluster, turn)
            over = now() + luck.uniform(SHORTEST, LONGEST)
            while now() < over:
                if busy:
                    change(cluster)
                watched(lambda: False, PAUSE)
            cluster.lab.heal()
            watched(lambda: False, REST)
            assert [it.agent.process.poll() for it in cluster.hosts] == [None] * 5, turn
        cluster.wait_until_known()

        until(
            lambda: all(
                map(operator.le, descriptors(cluster), (it + ROOM for it in before), strict=True)
            ),
            f"each agent to have no more than {before} descriptors and {ROOM}",
        )
