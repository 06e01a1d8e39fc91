"""A beacon has one timer, and none once it is closed. `tests/lab` has beacons with sockets."""

import asyncio
from types import SimpleNamespace

from discoagent.agent.join.beacon import Beacon
from discoagent.agent.join.beacon_schedule import ALONE_SECONDS
from discoagent.config.join import BeaconEntry
from tests.loop_time import skip


class PortTaken(Beacon):
    """Tries at each tick to open its socket, and fails."""

    attempts = 0

    def _open(self):
        self.attempts += 1


async def test_a_closed_beacon_does_not_open_its_port_again():
    """It has heard a sender, which has moved its timer."""
    driver = SimpleNamespace(replica=SimpleNamespace(reached=dict))
    loop = asyncio.get_running_loop()
    agent = SimpleNamespace(
        loop=loop, driver=driver, peers=lambda: 0, record_found_hosts=lambda _: None
    )
    beacon = PortTaken(BeaconEntry(), agent)
    await skip(0)
    beacon._hear({("127.0.0.1:1", 1)})

    beacon.close()
    attempts = beacon.attempts
    await skip(2 * ALONE_SECONDS)

    assert beacon.attempts == attempts > 0
