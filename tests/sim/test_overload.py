"""Hosts that share a processor: an overload ends with its cause, and takes no bystander down."""

from functools import partial
from math import inf

import pytest

from discoagent.core.effects import NodeState, StateChanged
from discoagent.core.local_health import LocalHealth, ProtocolClock
from discoagent.core.peer import Peer, PortEvidence
from discoagent.sim import Profile, World, costs
from discoagent.sim.checks import agreement
from discoagent.sim.processor import Processor, Thread
from tests.sim.worlds import many

pytestmark = pytest.mark.thorough

FULL_SIZE = 60  # agents on the core with which the costs were measured
SMALL = 15
WINDOW = 5  # seconds over which the load is measured

SOAK = (pytest.mark.soak, pytest.mark.timeout(3_600))
sizes = pytest.mark.parametrize("size", [SMALL, pytest.param(FULL_SIZE, marks=SOAK)])


def share(world, processor, names):
    """Let these hosts run on one processor from now on."""
    for name in names:
        world.hosts[name].run_on(processor)


class SharedCore:
    """An idle cluster on one processor. A smaller one has a slower processor, and the same load."""

    def __init__(self, size):
        self.world = world = many(size, profile=Profile(charged=True))
        self.peers = (size - 1) / (FULL_SIZE - 1)
        self.speed = self.peers * size / FULL_SIZE
        self.processor = Processor(world, self.speed)
        self.downs = set()  # (observer, node)
        for host in world.hosts.values():
            self._watch(host)
        world.run(3)
        share(world, self.processor, world.names)
        self.idle = self.load()

    def _watch(self, host):
        checks = host.verify

        def verify(replica, effects):
            for effect in effects:
                if isinstance(effect, StateChanged) and effect.after is NodeState.DOWN:
                    self.downs.add((host.name, effect.replica.node))
            checks(replica, effects)

        host.verify = verify

    def load(self):
        """Run for a while; return the share of that time in which the processor was busy."""
        before = self.processor.busy()
        self.world.run(WINDOW)
        return (self.processor.busy() - before) / WINDOW

    def restart(self, names, end=World.stop):
        """End these agents, and start them again at once."""
        for name in names:
            end(self.world, name)
        for name in names:
            start = partial(self.world.start, name)
            self.world.hosts[name].main.run(costs.START * self.peers, start)

    def rests_within(self, seconds):
        """Do all agents agree by then, and is the load back within ten points of idle?"""
        world = self.world
        for _ in range(seconds // WINDOW + 1):
            agree = all(host.running for host in world.hosts.values()) and not agreement(world)
            if self.load() < self.idle + 0.1 and agree:
                return True
        return False

    def downs_without(self, names):
        """Return the verdicts that the other hosts have passed on each other."""
        return {pair for pair in self.downs if set(pair).isdisjoint(names)}


def test_threads_share_a_processor_fairly():
    """A thread with little work is done soon, behind neither a backlog nor a busy loop."""
    world = World()
    processor = Processor(world, speed=0.5)
    light, heavy = [], []
    Thread(world, processor, light.append).run(1.0)
    backlog = Thread(world, processor, heavy.append)
    backlog.run(2.0)
    backlog.run(2.0)
    processor.spin(1)
    world.run(18)
    processor.spin(0)
    world.run(10)

    assert light == [6.0]
    assert heavy == [10.0, 18.0]
    assert processor.busy() == 18.0


def test_a_thread_takes_its_work_to_another_processor():
    """Half of the job is done when it moves."""
    world, waits = World(), []
    thread = Thread(world, Processor(world, speed=0.125), waits.append)
    thread.run(2.0)
    world.run(8)
    thread.move(Processor(world))
    world.run(20)

    assert waits == [9.0]


def test_an_idle_cluster_needs_what_was_measured():
    """Real agents need 35 % of their core."""
    assert SharedCore(SMALL).idle == pytest.approx(0.35, abs=0.03)


@pytest.mark.release_only
@sizes
@pytest.mark.parametrize(
    ("one_in", "end", "seconds"),
    [(5, World.stop, 60), (4, World.crash, 60), (1, World.stop, 120)],
    ids=["a fifth", "a quarter by SIGKILL", "all"],
)
def test_a_wave_of_restarts(size, one_in, end, seconds):
    """It fills the processor for a while."""
    core = SharedCore(size)
    wave = core.world.names[::one_in]
    core.restart(wave, end)

    assert core.load() > 0.99
    assert core.rests_within(seconds - WINDOW)
    assert core.downs_without(wave) == set()


@pytest.mark.release_only
@sizes
def test_a_burst_of_foreign_load(size):
    """Four busy loops for each agent share the processor for 40 s, and the agents notice."""
    core = SharedCore(size)
    core.processor.spin(4 * size)
    core.world.run(40)
    core.processor.spin(0)

    assert all(host.replica.overload(host.clock()) for host in core.world.hosts.values())
    assert core.rests_within(10)
    assert core.downs == set()


@pytest.mark.release_only
@sizes
def test_one_host_gets_half_of_what_it_needs(size):
    """After a minute of that it has its share again."""
    core = SharedCore(size)
    world, held = core.world, core.world.names[:1]
    share(world, Processor(world, core.speed * core.idle / size / 2), held)
    world.run(60)
    assert agreement(world) is not None
    share(world, core.processor, held)

    assert core.rests_within(10)
    assert core.downs_without(held) == set()


@pytest.fixture
def no_rules(monkeypatch):
    """Take out the rules against overload."""
    monkeypatch.setattr(LocalHealth, "on_tick", lambda *_: 1.0)  # no clock is slow
    monkeypatch.setattr(ProtocolClock, "stops_at", property(lambda _: inf, lambda *_: None))
    monkeypatch.setattr(Peer, "is_slow", False)  # no grace for a slow peer
    monkeypatch.setattr(Peer, "is_silence_explained", False)  # all dials and probes
    monkeypatch.setattr(PortEvidence, "accepts", False)  # `down` closes the connections
    monkeypatch.setattr(costs.ChargedLinks, "dialled", lambda *_: None)  # no link rests
    monkeypatch.setattr(costs.ChargedLinks, "known_outcome", lambda *_: None)  # no dial is spared
    monkeypatch.setattr(costs, "SHORT_DIAL", costs.DIAL)


@sizes
def test_without_the_rules_a_wave_keeps_the_processor_full(size, no_rules):
    """That is so although all agents are running again."""
    core = SharedCore(size)
    core.restart(core.world.names[::5])

    assert not core.rests_within(60 - WINDOW)
    assert all(host.running for host in core.world.hosts.values())
    assert core.load() > 0.99
