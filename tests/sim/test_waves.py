"""The cost of waiting for agents that restart or are down, and the healing that must stay quick.

Random worlds are mostly too small to reach these rules.
"""

from dataclasses import replace

import pytest

from discoagent.core.effects import Dial, NodeState, StateChanged
from discoagent.core.messages import Welcome
from discoagent.sim import Profile, Restore, World
from discoagent.sim.checks import agreement
from tests.sim.worlds import many, state
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

SIZE = 24
CHARGED = Profile(charged=True)  # other worlds do not report new connections


def record(world, kind):
    """Return a list that collects all further effects of this class, on any host."""
    found = []
    for host in world.hosts.values():

        def verify(replica, effects, checks=host.verify):
            found.extend(it for it in effects if isinstance(it, kind))
            checks(replica, effects)

        host.verify = verify
    return found


@pytest.mark.release_only
def test_differing_views_cause_one_exchange_in_three_heartbeats():
    """Half of the agents set a stopped node down ten seconds before the others do."""
    world = many(SIZE)
    for name in world.names[::2]:
        members = world.replica(name)._members
        world.hosts[name].timing = members.timing = replace(members.timing, restart_grace=5)
    world.stop(world.names[-1])
    world.run(9)
    before = world.sent["Digest"]
    world.run(6)

    assert 0 < world.sent["Digest"] - before <= 2 * (SIZE - 1)


@pytest.mark.release_only
@pytest.mark.parametrize("seed", [1, *map(in_soak, range(2, 7))])
def test_a_half_split_heals_at_once_under_loss(seed):
    """Each Welcome from the other half must list its members."""
    world = many(SIZE, seed, CHARGED)
    world.partition(set(world.names[::2]), set(world.names[1::2]))
    world.run(22)
    assert len(world.shown("n000")) == SIZE // 2
    world.network.profile = replace(world.profile, loss=0.1)
    world.heal()
    world.run(1.5)

    assert {len(world.shown(name)) for name in world.names} == {SIZE}


def test_a_restart_reads_few_lists_of_members():
    world, lists = many(SIZE, profile=CHARGED), []

    def count(source, target, _channel, frame):
        message = world.decode(frame).message
        if target == "n000" and isinstance(message, Welcome) and len(message.members) > SIZE / 2:
            lists.append(source)
        return False

    world.stop("n000")
    world.run(1)
    world.network.lose = count
    world.start("n000")
    world.until(lambda: agreement(world) is None, within=2)

    assert 0 < len(lists) <= 8


@pytest.mark.parametrize("seed", [6, 7, *map(in_soak, range(8, 14))])
@pytest.mark.parametrize("absence", [2.5, 3.5])
def test_a_cut_during_a_restart_causes_no_event(absence, seed):
    """Only the witnesses can report the new incarnation to the node behind the cut."""
    world = many(5, seed, CHARGED)
    changes = record(world, StateChanged)
    world.stop("n001")
    world.run(0.5)
    world.partition({"n001"}, {"n002"})
    world.run(absence - 0.5)
    world.start("n001")
    world.run(20)

    assert NodeState.DOWN not in {it.after for it in changes}
    assert [it.kind for it in world.events("n002")] == ["added"] * 5


def down_for_all(end):
    """Return a world whose first node was ended in this way, and is down for all others."""
    world = many(SIZE)
    end(world, "n000")
    world.run(world.profile.timing.restart_grace + 2)
    assert {state(world, name, "n000") for name in world.names[1:]} == {NodeState.DOWN}
    return world


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("end", "dials_per_second"), [(World.stop, 8), (World.power_off, SIZE - 1)]
)
def test_only_a_port_that_refuses_gets_fewer_dials(end, dials_per_second):
    world = down_for_all(end)
    dials = record(world, Dial)
    world.run(10)

    assert len(dials) / 10 == pytest.approx(dials_per_second, rel=0.25)
    assert {world.replica(name).calm for name in world.names[1:]} == {end is World.stop}

    world.start("n000", restore=Restore.NOTHING, seeds=(), back_within=0.1)
    world.until(lambda: agreement(world) is None, within=2)
