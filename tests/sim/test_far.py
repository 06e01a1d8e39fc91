"""Far and narrow links: random worlds, the return after a cut, and a key rotation."""

from dataclasses import replace

import pytest

from discoagent.sim import Profile, World
from discoagent.sim.chaos import run_seed
from discoagent.sim.profile import FAR
from tests.sim.worlds import no_event_within, told

pytestmark = pytest.mark.thorough


def far_cluster(round_trip, names="ab", seed=1):
    """Return agents with one service each, whose messages wait for the handshakes."""
    latency = (round_trip / 2, round_trip / 2)
    world = World(seed, Profile(latency=latency, charged=True))
    for name in names:
        world.start(name)
        world.register(name, "web", name)
    world.run(40)
    for name in names:
        assert sorted(told(world, name)) == [("added", f"{it}@{it}", "registered") for it in names]
        world.hosts[name].seeds = ()
    return world


@pytest.mark.parametrize("names", ["ab", "abc"])
@pytest.mark.parametrize("round_trip", [0.8, 1.2, 1.4])
def test_a_peer_returns_once(round_trip, names):
    world = far_cluster(round_trip, names)
    world.partition({"a"}, set(names[1:]))
    world.run(8)
    world.heal()
    world.run(30)

    for observer, instance in (("a", "b@b"), ("b", "a@a")):
        causes = [cause for _, it, cause in told(world, observer) if it == instance]
        assert causes == ["registered", "node-down", "node-returned"]


def test_a_restart_while_a_queue_fills_causes_no_event():
    """The port refuses in time at first. Then each answer takes over a second."""
    world = far_cluster(0.6)
    world.stop("b")
    no_event_within(world, 2)
    world.network.profile = replace(world.profile, latency=(0.6, 0.6))
    no_event_within(world, 6)
    world.start("b")
    world.run(20)

    assert [cause for _, it, cause in told(world, "a") if it == "b@b"] == ["registered"]


@pytest.mark.parametrize("absence", [0.1, 0.5, 1.5])
@pytest.mark.parametrize("round_trip", [0.8, 1.2, 1.4])
def test_a_crash_causes_no_event(round_trip, absence):
    """The dial arrives after the restart, or its refusal takes longer than a second."""
    world = far_cluster(round_trip)
    world.crash("b")
    world.run(absence)
    world.start("b")
    world.run(20)

    assert [cause for _, it, cause in told(world, "a") if it == "b@b"] == ["registered"]


@pytest.mark.parametrize("crashed", "ab")
def test_a_crash_that_no_dial_sees_causes_no_event(crashed):
    """The agent is back before the first dial arrives, so it is silent and its port accepts.

    The simulated handshakes are shorter than real ones, so messages are lost for six round trips.
    """
    world = far_cluster(1.3, "abc")
    world.crash(crashed)
    world.start(crashed)
    world.network.lose = lambda source, target, *_: crashed in (source, target)
    world.run(6 * 1.3)
    world.network.lose = None
    world.run(20)

    for observer in {*"abc"} - {crashed}:
        assert [cause for *_, cause in told(world, observer)] == ["registered"] * 3


@pytest.mark.parametrize("after", [0.0, 0.5, 2.0])
@pytest.mark.parametrize("silence", ["paused", "silent"])
def test_a_host_that_dies_after_a_silence_is_hidden_in_time(silence, after):
    """Its port has just accepted dials, so the next ones are long."""
    world = far_cluster(0.002, "abc")
    if silence == "paused":
        world.pause("b", 3.5)
    else:
        world.network.lose = lambda source, *_: source == "b"
    world.run(3.5)
    world.network.lose = None
    world.run(after)
    world.power_off("b")
    world.run(world.profile.timing.down_after + 1)

    assert world.shown("a") == world.shown("c") == ["web/a@a", "web/c@c"]


@pytest.mark.parametrize("after", [1.0, 2.2])
def test_a_host_that_dies_during_a_restart_is_hidden_in_time(after):
    world = far_cluster(0.002)
    world.stop("b")
    world.run(after)
    world.power_off("b")
    world.run(world.profile.timing.down_after + 0.5)

    assert world.shown("a") == ["web/a@a"]


def end_connections(world):
    for one, other in ("ab", "ba"):
        world.hosts[one].loses(world.hosts[other])


def test_a_key_rotation_causes_no_event():
    """The simulated handshake has fewer round trips than a real one, so each is longer here."""
    world = far_cluster(1.2)
    end_connections(world)

    no_event_within(world, 20)


def test_a_host_that_dies_during_a_key_rotation_is_hidden_in_time():
    world = far_cluster(0.002)
    end_connections(world)
    world.run(2)
    world.power_off("b")
    world.run(world.profile.timing.down_after + 0.5)

    assert world.shown("a") == ["web/a@a"]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("count", [3, pytest.param(100, marks=pytest.mark.soak)])
def test_no_check_fails(count):
    reports = map(run_seed, range(FAR, FAR + count))

    assert [(it.seed, str(it.failure)) for it in reports if it.failure] == []
