"""Stories of addresses: hosts that move, names of two addresses, endpoints of another host."""

from functools import partial

import pytest

from discoagent.core.effects import NodeState
from discoagent.sim import Profile, World
from tests.sim.worlds import everywhere, state, three, told

pytestmark = pytest.mark.thorough


def test_an_idle_host_that_gets_another_address() -> None:
    """Its peers cannot reach it, and it sends next to nothing: it learns of that within seconds."""
    world = three()
    former = world.replica("c").id
    world.move("c")
    world.until(lambda: state(world, "a", "c") is NodeState.DOWN, within=6)

    assert world.until(lambda: world.replica("c").id != former, within=10) < 10
    world.until(partial(everywhere, world, "abc", "web/c@c"), within=5)
    world.settle()


@pytest.mark.parametrize("seed", range(3))
def test_a_host_gets_the_address_of_another_one(seed: int) -> None:
    """The former one is greeted there, and the new one answers: that is no reason to hurry."""
    world = three(seed, names="abcd")
    before = world.sent["Hello"]
    world.move("c", "b")
    world.run(20)

    assert world.sent["Hello"] - before < 100
    world.settle()


def test_a_restarted_host_has_the_address_of_a_living_one() -> None:
    """Its peer reports c there, so it greets itself."""
    world = three()
    world.move("a", "c")
    world.crash("a")
    world.start("a", seeds=("b",))

    world.settle()


def test_a_wrong_address_is_advertised_for_good() -> None:
    """Seeds reach that host by another name, and it answers: it is down all the same, and stays so.

    (An answer every ten seconds would bring it back each time.)
    """
    world = three(profile=Profile(aliases=True))
    for host in world.hosts.values():
        host.seeds = tuple(map(world.seed_of, "abc"))
    world.hosts["c"].advertise = world.hosts["c"].endpoint
    world.move("c")
    world.run(12)
    assert state(world, "a", "c") is NodeState.DOWN

    before = {name: len(world.events(name)) for name in "abc"}
    world.run(40)
    assert {name: len(world.events(name)) for name in "abc"} == before


def test_two_hosts_get_other_addresses_at_once() -> None:
    """By their names in DNS each reaches the other, but not where that one advertises itself."""
    world = three(profile=Profile(aliases=True), names="ab")
    for name in "ab":
        world.move(name)
        world.hosts[name].seeds = tuple(map(world.seed_of, "ab"))
    world.run(40)

    before = {name: len(told(world, name)) for name in "ab"}
    assert everywhere(world, "ab", "web/a@a")
    assert everywhere(world, "ab", "web/b@b")
    world.run(20)
    assert {name: len(told(world, name)) for name in "ab"} == before


def test_a_host_that_was_forgotten_gets_another_address() -> None:
    """Its peer knows only the former address, and notifies the host that it is not reached."""
    world = three(names="ab")
    world.hosts["b"].seeds = ()
    world.move("b")
    world.until(lambda: state(world, "a", "b") is NodeState.SUSPECT, within=4)
    world.forget("a", "b")

    world.until(partial(everywhere, world, "ab", "web/b@b"), within=15)


def test_the_agent_of_a_name_with_two_addresses_dies() -> None:
    """One address refuses, the other one is silent: it may be a dead host, and is taken for one."""
    world = World(1, Profile(two_addresses=True))
    for name in "abc":
        world.start(name)
        world.register(name, "web", name)
    world.run(4)
    world.crash("a")
    world.run(6)

    assert state(world, "b", "a") is NodeState.DOWN
    assert world.shown("b") == ["web/b@b", "web/c@c"]


def test_a_renamed_host() -> None:
    """Its former name is down after a while: the connection to its new name stays."""
    world = three()
    world.crash("c")
    world.run(1)
    endpoint = world.hosts["c"].endpoint
    world.start("d", seeds=("a", "b"))
    world.move("d", "c")
    world.crash("d")
    world.start("d", seeds=("a", "b"))
    assert world.hosts["d"].endpoint == endpoint
    world.register("d", "web", "d")
    world.until(partial(everywhere, world, "ab", "web/d@d"), within=5)
    world.run(world.profile.timing.restart_grace + 2)
    assert state(world, "a", "c") is NodeState.DOWN
    world.forget("a", "c")

    assert all(world.hosts[name].links.to("d") for name in "ab")
    world.settle()


def test_a_host_moves_again_and_again() -> None:
    """Its peers are connected to its present address alone."""
    world = three()
    for _ in range(3):
        world.move("c")
        world.run(12)
    world.settle()

    assert sorted(world.hosts["a"].links.all()) == ["b:7000", world.hosts["c"].endpoint]
