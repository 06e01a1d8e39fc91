"""The log of a newcomer whose first sync is slow, on the replica of a simulated mesh."""

import asyncio
from contextlib import closing

import pytest

from discoagent.agent.driver import Clock, Driver
from discoagent.agent.local_api.replies import Readiness
from discoagent.agent.peers.transfers import SLOW_SECONDS, Transfers
from tests.sim.worlds import ALWAYS, Interference, is_chunk, three


@pytest.mark.parametrize(
    ("each_second", "is_ready", "reason"),
    [
        (12_500, False, "they arrive from a at about 1"),
        (0, False, "the answers are late or do not come"),
        (12_500, True, None),
    ],
)
def test_a_slow_first_sync_is_explained_once(caplog, each_second, is_ready, reason):
    world = three(names="a")
    Interference(world).keep("a", "b", is_chunk, ALWAYS)
    world.start("b", seeds=("a",))
    clock = Clock()
    clock.now = world.hosts["b"].clock

    def measure(endpoints):
        return dict.fromkeys(endpoints, each_second // 2) if each_second else {}

    def run(seconds):
        for _ in range(round(2 * seconds)):
            world.run(0.5)
            transfers.measure_arriving_answers()

    with closing(asyncio.new_event_loop()) as loop:
        readiness = Readiness(loop)
        if is_ready:
            readiness.open()
        transfers = Transfers(Driver(world.replica("b"), clock), readiness, measure)
        run(SLOW_SECONDS - 1)
        assert caplog.messages == []
        run(30)

    is_repeated = world.sent["SyncRequest"] > 2  # one of each node
    assert is_repeated == (not each_second)
    assert len(caplog.messages) == (reason is not None)
    for line in caplog.messages:
        assert line.startswith("not ready yet: the entries of a are still missing after 1")
        assert reason in line
