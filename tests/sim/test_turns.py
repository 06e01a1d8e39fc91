"""Turns at maintenance and guarded pauses in the simulator: stories and random worlds.

The hosts check the floor at each turn, and in a punctual world also the pace and each pause.
"""

import pytest

from discoagent.core.entry import DECIDING
from discoagent.core.guard import Demand
from discoagent.core.messages import DeltaMessage, Seen, SyncChunk
from discoagent.core.traffic import Selector, TrafficRules
from discoagent.sim.chaos import run_seed
from discoagent.sim.profile import TURNS, Profile
from discoagent.sim.world import World
from tests.sim.worlds import drop_for
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

LONG = 1_000.0  # seconds of a maintenance that outlasts the story


def cluster(names="ab", *, instances=1, cuts=0.0):
    """Each host has instances of `web`. With a rate of `cuts` the world is not punctual."""
    world = World(0, Profile(turns=1.0, cuts=cuts, latency=(0.02, 0.03)))
    for name in names:
        world.start(name)
        for number in range(instances):
            world.register(name, "web", f"i{number}")
    world.run(5.0)
    return world


def attempt_turn(world, name, *, at_once=9, seconds=LONG, **floors):
    world.hosts[name].attempt(Demand(Selector(node=name), floors, at_once), seconds)


def out(world):
    return "".join(name for name, host in world.hosts.items() if host.taken_out)


@pytest.mark.quick
def test_of_two_simultaneous_attempts_the_lower_name_wins():
    world = cluster()

    for name in "ba":
        attempt_turn(world, name)
    world.run(2.0)

    assert out(world) == "a"


def test_hosts_that_keep_trying_each_get_one_turn_at_a_time():
    world = cluster("abcde")

    for _ in range(40):
        for name, host in world.hosts.items():
            if not host.turns_taken:
                attempt_turn(world, name, at_once=1, seconds=1.0)
        world.run(0.75)

    assert [it.turns_taken for it in world.hosts.values()] == [1] * 5
    world.settle()


def test_the_floor_bounds_a_high_pace():
    world = cluster("abcde")

    for _ in range(10):
        for name in world.hosts:
            attempt_turn(world, name, web=2)
        world.run(0.75)

    assert len(out(world)) == 3


def test_an_answer_counts_only_with_the_changes_before_it():
    """The changes of `a` do not reach `b`, but its answers do."""
    world = cluster(cuts=1.0)
    drop_for(world, 20, "a", "b", (DeltaMessage, SyncChunk, TrafficRules))
    attempt_turn(world, "a")
    world.run(1.0)

    attempt_turn(world, "b")
    world.run(10.0)

    assert out(world) == "a"


def test_each_side_of_a_new_cut_counts_only_itself():
    world = cluster(cuts=1.0)
    world.partition({"a"}, {"b"})

    for name in "ab":
        attempt_turn(world, name)
    world.run(10.0)

    assert out(world) == ""


def test_a_silent_peer_blocks_nobody_who_can_do_without_it():
    world = cluster("abc", cuts=1.0)
    world.power_off("c")

    attempt_turn(world, "a")
    world.run(6.0)

    assert out(world) == "a"


def test_a_peer_with_other_rules_is_not_read():
    """`a` has paused the instance of `c`. Only its member record tells `b` of that."""
    world = cluster("abc", instances=20)
    for number in range(20):
        world.withdraw("a", "web", f"i{number}")
    world.run(1.0)
    drop_for(world, 2, "a", "b", TrafficRules)
    world.hosts["a"].attempt(Demand(Selector(node="c")))
    world.run(0.3)

    world.hosts["b"].attempt(Demand(Selector(node="b")))
    world.run(10.0)

    assert [it.selector for it in world.hosts["b"].rules.in_force] == [Selector(node="c")]


def test_the_flag_stays_up_until_each_instance_is_out():
    world = cluster(instances=20, cuts=1.0)
    drop_for(world, 5, "a", "b", TrafficRules)
    attempt_turn(world, "a")
    world.run(0.3)
    assert out(world) == "a"

    attempt_turn(world, "b")
    world.run(10.0)

    assert out(world) == "a"


def test_others_wait_for_a_frozen_flag_until_its_agent_is_down():
    world = cluster("abc", cuts=1.0)
    drop_for(world, 1, "a", "c", Seen)
    attempt_turn(world, "a")
    world.run(0.3)
    world.pause("a", 30.0)
    assert world.replica("b").nodes_with(DECIDING) == ["a"]

    attempt_turn(world, "b")
    world.run(1.0)
    assert out(world) == ""
    world.run(20.0)
    attempt_turn(world, "b")
    world.run(15.0)

    assert out(world) == "b"  # `a` has noticed its stall


def test_simultaneous_pauses_leave_one_instance():
    world = cluster("abc")

    for _ in range(6):
        for name, other in zip("abc", "bca", strict=True):
            world.hosts[name].attempt(Demand(Selector(node=other)))
        world.run(0.75)

    assert len(world.hosts["a"].rules.in_force) == 2


@pytest.mark.parametrize(
    ("first", "count"), [(0, 6), *(in_soak(it, 50) for it in range(6, 1_000, 50))]
)
def test_random_worlds(first, count):
    reports = [run_seed(it) for it in range(TURNS + first, TURNS + first + count)]

    assert [(it.seed, str(it.failure)) for it in reports if it.failure] == []
    assert any(it.sent.get("Seen") for it in reports)
