"""Traffic rules in the simulator: stories and random worlds."""

import pytest

from discoagent.core.traffic import Selector
from discoagent.sim.chaos import run_seed
from discoagent.sim.model import BodyReader
from discoagent.sim.profile import RULED, Knobs, Profile
from discoagent.sim.world import World
from tests.soak import in_soak


def cluster(**profile):
    world = World(0, Profile(rules=1.0, **profile))
    for name in "abc":
        world.start(name)
    world.register("b", "web", "1")
    world.run(5.0)
    return world


def test_a_third_host_passes_on_a_pause_whose_author_has_died():
    world = cluster()
    world.partition({"b"}, {"a"})
    world.hosts["a"].change_rule(Selector("web"))
    world.run(1.0)
    world.power_off("a")

    world.settle()

    assert not BodyReader().is_usable(world.entry("c", "b", "web", "1"))


def test_a_newcomer_shows_no_step_from_before_it_had_the_rules():
    world = cluster(knobs=Knobs(chunk_bytes=200))
    world.hosts["a"].change_rule(Selector("web"))
    world.run(1.0)
    world.start("new")
    for number in range(3):
        world.register("new", "web", f"i{number}")

    world.settle()

    shown = [it.entry for name in "abc" for it in world.events(name) if it.node == "new"]
    assert len(shown) == 9
    assert not any(map(BodyReader().is_usable, shown))


@pytest.mark.parametrize(
    ("first", "count"), [(0, 8), *(in_soak(it, 50) for it in range(8, 1_000, 50))]
)
def test_random_worlds(first, count):
    reports = [run_seed(it) for it in range(RULED + first, RULED + first + count)]

    assert [(it.seed, str(it.failure)) for it in reports if it.failure] == []
    assert any(it.sent.get("TrafficRules") for it in reports)
