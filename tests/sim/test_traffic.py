"""Traffic rules in the simulator: stories and random worlds."""

import pytest

from discoagent.core.traffic import Selector, TrafficRules
from discoagent.sim.chaos import run_seed
from discoagent.sim.model import BodyReader
from discoagent.sim.profile import RULED, Knobs, Profile
from discoagent.sim.world import World
from tests.sim.worlds import drop_for
from tests.soak import in_soak

pytestmark = pytest.mark.thorough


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


def start_three_paused_hosts_together(seed):
    """Return the events by which older hosts have shown a newcomer's instance as usable."""
    world = World(seed, Profile(rules=1.0, latency=(0.001, 0.05)))
    for name in "abc":
        world.start(name)
    world.run(5.0)
    world.hosts["a"].change_rule(Selector("shop"))
    world.run(1.0)
    for name in "xyz":
        world.start(name, seeds=tuple(it for it in "xyzabc" if it != name))
        world.register(name, "shop", "green")
    world.settle()
    shown = [it for name in "abc" for it in world.events(name) if it.entry]
    return [it for it in shown if it.entry.name == "shop" and BodyReader().is_usable(it.entry)]


def test_newcomers_that_start_together_show_no_paused_instance():
    assert [it for seed in range(8) for it in start_three_paused_hosts_together(seed)] == []


def test_a_newcomer_relays_no_copy_from_before_the_rules():
    world = cluster()
    world.hosts["a"].change_rule(Selector("shop"))
    world.run(1.0)
    world.partition({"x"}, set("abc"))
    world.start("x", seeds=())
    world.register("x", "shop", "green")
    world.partition({"y"}, set("abc"))
    world.start("y", seeds=("x", "a"))
    world.run(0.5)
    assert world.shown("y") == ["shop/green@x"]

    drop_for(world, 6, "y", "x", TrafficRules)
    world.heal()
    world.partition({"x"}, set("abc"))
    world.run(20.0)

    shown = [it.entry for it in world.events("a") if it.node == "x"]
    assert list(map(BodyReader().is_usable, shown)) == [False]


def test_a_chain_is_relayed_to_a_newcomer_while_the_rules_keep_changing():
    world = cluster()
    world.hosts["a"].change_rule(Selector("old"))
    world.run(1.0)
    world.partition({"a"}, {"b"})
    world.start("new", seeds=("a",))
    world.partition({"new"}, {"b"})

    for number in range(10):
        world.hosts["a"].change_rule(Selector(f"s{number}"))
        world.run(0.3)

    assert world.shown("new") == ["web/1@b"]


@pytest.mark.parametrize(
    ("first", "count"), [(0, 8), *(in_soak(it, 50) for it in range(8, 1_000, 50))]
)
def test_random_worlds(first, count):
    reports = [run_seed(it) for it in range(RULED + first, RULED + first + count)]

    assert [(it.seed, str(it.failure)) for it in reports if it.failure] == []
    assert any(it.sent.get("TrafficRules") for it in reports)
