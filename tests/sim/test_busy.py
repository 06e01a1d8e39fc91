"""Clusters in which all nodes keep changing their presence."""

from collections import Counter

import pytest

from discoagent.core.entry import Kind
from discoagent.core.timing import Timing
from discoagent.sim import Profile, World
from discoagent.sim.chaos import Chaos, run_seed
from discoagent.sim.profile import BUSY, PATIENT, UNHURRIED, Knobs
from tests.sim.worlds import clock, many
from tests.soak import first_and_last

pytestmark = pytest.mark.thorough

STEP = 0.1
TIMINGS = {"default": PATIENT, "slow": UNHURRIED, "fast": Timing(heartbeat_interval=0.3)}


def churn(world, steps, kind=Kind.PRESENCE):
    """Change an entry on each node at each step; yield after each."""
    for _ in range(steps):
        for name in world.names:
            world.register(name, "room", "alice", kind=kind)
        world.run(STEP)
        yield


@pytest.mark.release_only
@pytest.mark.parametrize("timing", TIMINGS)
@pytest.mark.parametrize("rate", [1, 4])
def test_batches_arrive_within_a_second_and_need_no_repair(timing, rate):
    world = many(4, profile=Profile(timing=TIMINGS[timing], knobs=Knobs(pushes_per_second=rate)))
    before, made = Counter(world.sent), []
    for _ in churn(world, 120):
        made.append(world.replica("n000").own.clock)
        if len(made) > 10:
            assert clock(world, "n001", "n000") >= made[-11]
    world.run(5)

    sent = Counter(world.sent) - before
    assert sent.keys() == {"DeltaMessage", "Heartbeat"}
    assert sent["DeltaMessage"] < 120 * 4 * 3 / 2
    assert world.batches > 4 * 10


@pytest.mark.parametrize(("nodes", "kind"), [(3, Kind.PRESENCE), (5, Kind.SERVICE)])
def test_two_busy_peers_or_busy_services_hold_no_join_back(nodes, kind):
    world = many(nodes, profile=Profile(knobs=Knobs(pushes_per_second=1)))
    for _ in churn(world, 5, kind):
        world.register("n000", "room", "bob", kind=Kind.PRESENCE)
        world.run(0.005)
        assert clock(world, "n001", "n000") == world.replica("n000").own.clock


@pytest.mark.parametrize("seed", first_and_last(range(BUSY, BUSY + 4)))
def test_random_worlds_batch_and_pass_all_checks(seed):
    world = World(seed, Profile.swarm(seed))
    Chaos(world).run()
    world.settle()

    assert world.batches > 0


@pytest.mark.soak
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("first", range(BUSY, BUSY + 1_000, 250))
def test_a_thousand_busy_worlds(first):
    reports = (run_seed(seed) for seed in range(first, first + 250))

    assert [(it.seed, str(it.failure)) for it in reports if it.failure] == []
