"""The clients of the xDS door on a host whose agent is cut off from all its peers."""

import time

import pytest

from discoagent.doors.xds.messages import ENDPOINTS
from tests.doors.xds.door import XdsDoor, catch_up
from tests.lab.cluster import running
from tests.lab.hosts import SOCKET
from tests.lab.waiting import until

CATCH_UP = 4


@pytest.mark.lab
def test_the_endpoints_stay_even_after_the_agent_has_set_all_peers_down():
    with (
        running(5, "--set", "timing.isolation_grace=4s") as cluster,
        XdsDoor(
            str(cluster.lab.path(1, SOCKET)), patches={"retention.CATCH_UP_SECONDS": CATCH_UP}
        ) as door,
        door.client() as ads,
    ):
        disco = cluster[1].disco
        assert len(ads.ask(ENDPOINTS, "web").endpoints("web")) == 5
        cluster.lab.split({1}, {2, 3, 4, 5})
        until(lambda: len(disco.list("web")) == 1, "the agent to give its peers up")
        time.sleep(CATCH_UP + 2)
        assert not disco.status()["isolated"]
        catch_up(door, disco)
        ads.assert_nothing_is_due()

        cluster.lose_power(5)
        cluster.lab.heal()
        assert len(ads.receive().endpoints("web")) == 4
