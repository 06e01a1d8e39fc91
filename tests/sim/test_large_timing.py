"""The manual's timing for large clusters: faults under it, and the move to it and back."""

from collections import Counter
from dataclasses import replace
from functools import partial
from itertools import product

import pytest

from discoagent.core.effects import Emit, NodeState, Send, StateChanged
from discoagent.core.limits import GREETINGS_IN_FLIGHT
from discoagent.core.messages import Hello
from discoagent.core.timing import CALM_TICK
from discoagent.sim import CheckFailed, Profile
from discoagent.sim.chaos import Chaos, collecting_less
from discoagent.sim.profile import PATIENT, UNHURRIED
from discoagent.sim.world import Restore
from tests.sim.worlds import many

pytestmark = pytest.mark.thorough

LIMITS_RAISED = replace(UNHURRIED, heartbeat_interval=PATIENT.heartbeat_interval)


class Record:
    """Notes what the agents of a world do from now on, beside the checks of each step."""

    def __init__(self, world):
        self._world = world
        self.seen = {state: {} for state in NodeState}  # when first, by (observer, node)
        self.first_hellos = Counter()  # those before a Welcome, by incarnation
        self.events = []  # without those by which an agent fills its view until it is ready
        self._ready = {world.replica(name).id for name in world.names}
        for host in world.hosts.values():
            host.verify = partial(self._note, host.verify)

    def _note(self, verify, replica, effects):
        for it in effects:
            if isinstance(it, StateChanged):
                self.seen[it.after].setdefault((replica.id.node, it.replica.node), self._world.now)
            elif isinstance(it, Emit) and replica.id in self._ready:
                self.events.append(it.event)
            elif isinstance(it, Send) and isinstance(it.message, Hello):
                self.first_hellos[replica.id] += not it.message.set_digest
        if replica.id not in self._ready and replica.ready:
            self._ready.add(replica.id)
        verify(replica, effects)

    def few_first_hellos(self, name):
        """Return whether the present incarnation held Hellos back until its first Welcome."""
        return 0 < self.first_hellos[self._world.replica(name).id] < GREETINGS_IN_FLIGHT / 2


def restart(world, name, end, away, **start):
    """End an agent, and start it again with all other hosts as its former peers."""
    end(name)
    world.at(away, partial(world.start, name, **start))


@pytest.mark.release_only
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize(
    ("nodes", "charged"),
    [
        (60, False),
        pytest.param(60, True, marks=pytest.mark.soak),
        pytest.param(200, True, marks=pytest.mark.soak),
        pytest.param(1_000, False, marks=pytest.mark.soak),
    ],
)
def test_changes_restarts_loss_and_a_split(nodes, charged):
    """All checks pass. Ten nodes are cut off until the others have set them down, and return."""
    profile = Profile(nodes=nodes, timing=UNHURRIED, loss=0.01, quiet=10.0, charged=charged)
    with collecting_less(profile):
        world = many(nodes, profile=profile)
        record, chaos = Record(world), Chaos(world)
        few, restarted = set(world.names[:: nodes // 10]), world.names[1:4] + world.names[-3:]
        rest = set(world.names) - few
        ways = (
            (world.stop, Restore.STORE),
            (world.crash, Restore.NOTHING),
            (world.power_off, Restore.REBOOT),
        )
        for place, (name, (end, restore)) in enumerate(zip(restarted, 2 * ways, strict=True)):
            world.at(2 * place, partial(restart, world, name, end, 3, restore=restore))
        world.at(1, partial(world.partition, few, rest))
        world.at(15, world.heal)
        for _ in range(32):
            chaos.write()
            world.run(0.5)

        agreement = world.settle()

    down = set(record.seen[NodeState.DOWN])
    assert down >= set(product(rest.difference(restarted), few))
    assert [(a, b) for a, b in down if (a in few) == (b in few)] == []
    assert all(map(record.few_first_hellos, restarted))
    assert agreement <= UNHURRIED.down_after


def roll_out(world, timing):
    """Restart one agent after the other with this timing, as soon as the last one is ready."""
    for name in world.names:
        world.stop(name)
        world.run(1)
        world.start(name, timing=timing)
        world.until(lambda name=name: world.replica(name).ready, within=5)
        assert len(world.shown(name)) == len(world.names)
        world.run(0.5)
    assert {world.replica(name).timing for name in world.names} == {timing}


@pytest.mark.release_only
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize(
    ("nodes", "charged"),
    [
        (12, False),
        (5, True),
        pytest.param(60, False, marks=pytest.mark.soak),
        pytest.param(60, True, marks=pytest.mark.soak),
    ],
)
def test_the_move_and_the_way_back(nodes, charged):
    """The limits rise before the interval, and fall after it. No watcher notices anything."""
    world = many(nodes, profile=Profile(quiet=10.0, charged=charged))
    record = Record(world)

    for timing in (LIMITS_RAISED, UNHURRIED, LIMITS_RAISED, PATIENT):
        roll_out(world, timing)
    world.settle()

    assert record.events == []
    assert record.seen[NodeState.SUSPECT] == record.seen[NodeState.DOWN] == {}
    assert nodes <= GREETINGS_IN_FLIGHT or all(map(record.few_first_hellos, world.names))


def test_all_four_settings_in_one_pass():
    """Hosts that still have the default limits suspect healthy ones with the longer interval.

    The interval alone cannot rise first: that is no valid timing.
    """
    world = many(12)

    with pytest.raises(CheckFailed, match=r"nothing is wrong with the network.*SUSPECT"):
        roll_out(world, UNHURRIED)


def seconds_until_down(nodes, deaths):
    """Let hosts lose power, one at a time; return how long each survivor took for each."""
    world = many(nodes, profile=Profile(timing=UNHURRIED))
    record, died = Record(world), {}
    for name in world.names[:deaths]:
        world.run(world.random.uniform(0, UNHURRIED.heartbeat_interval))
        world.power_off(name)
        died[name] = world.now
        world.run(UNHURRIED.down_after + 1)
    return [at - died[name] for (_, name), at in record.seen[NodeState.DOWN].items()]


def test_a_dead_host_is_down_soon():
    """The silence begins at its last heartbeat, up to an interval before its end."""
    seconds = seconds_until_down(8, deaths=3)

    assert len(seconds) == 7 + 6 + 5
    assert min(seconds) > UNHURRIED.down_after - 1.1 * UNHURRIED.heartbeat_interval
    assert max(seconds) < UNHURRIED.down_after + CALM_TICK
