"""Random worlds: the seed determines the profile of the world, and everything that happens in it.

Safety is verified after every step while there are faults. When they end, all agents must agree,
and then fall silent. The same seed always gives the same world, in any process.
"""

import gc
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

from discoagent.core.effects import Effect, NodeState
from discoagent.core.entry import CauseWord, Key, Kind
from discoagent.core.guard import Demand
from discoagent.core.messages import Delta
from discoagent.core.traffic import Selector
from discoagent.sim.host import Cluster, Host
from discoagent.sim.model import CheckFailed, Snapshot, members_of
from discoagent.sim.profile import LARGE, Profile
from discoagent.sim.timeline import Progress
from discoagent.sim.traffic import RuledHost
from discoagent.sim.turn_work import disturb
from discoagent.sim.turns import TurnHost
from discoagent.sim.world import Restore, World

SERVICES = ("web", "db", "api")
TOPIC = "room"
INSTANCES = 4
LETTERS = 26  # nodes with a single letter as their name
SEEDS_ARE_ALL = 8  # in a world of up to this size, all earlier nodes are seeds
SEEDS = 3  # the number of seeds in larger worlds
SURVIVORS = 2
AT_PEACE = 2.0  # seconds between the first contact and the first fault
ENDINGS = (CauseWord.DEREGISTERED, CauseWord.LEASE_EXPIRED, CauseWord.EXIT, "exit:SIGKILL")
TAIL_LINES = 60


@dataclass(frozen=True, slots=True)
class Report:
    """The result of one seed. `failure` is None if every check passed."""

    seed: int
    profile: object
    failure: CheckFailed | None
    digest: str
    steps: int
    virtual_seconds: float
    agreement: float
    events: int
    sent: dict[str, int]
    messages: int
    bytes: int
    node_seconds: float
    tail: list[str]


class Chaos:
    """Causes changes and faults in a world, at the rates of its profile."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.random
        self._nobody_comes = False
        self._faults_end_at = 0.0
        self._snapshots: dict[str, Snapshot] = {}
        self._rates: tuple[tuple[float, Callable[[], None]], ...] = (
            (world.profile.writes, self.write),
            (world.profile.cuts, self._cut),
            (world.profile.crashes, self._crash),
            (world.profile.pauses, self._pause),
            (world.profile.forgets, self._forget),
            (world.profile.clogs, self._clog),
            (world.profile.racks, self._cut_racks),
            (world.profile.starved, self._starve),
            (world.profile.rollbacks, self._roll_back),
            (world.profile.backups, self._back_up),
            (world.profile.moves, self._move),
            (world.profile.clones, self._clone),
            (world.profile.presence, self.change_presence),
            (world.profile.rules, self._change_rule),
            (world.profile.turns, self._take_turns),
        )

    def run(self) -> None:
        """Start all agents, and cause faults for the duration in the profile."""
        world, rng = self._world, self._rng
        if world.profile.preconnected:
            self._boot_all()
        else:
            for number in range(world.profile.nodes):
                self._boot(number)
                world.run(rng.choice(world.profile.boot))
        for number in range(world.profile.newcomers):
            world.at(rng.uniform(0, world.profile.seconds), partial(self._join, f"n{number}"))
        self._trouble(world.now + world.profile.seconds)
        self._nobody_comes = world.profile.away_lasts is None  # then none returns
        for host in world.hosts.values():  # the only seed of a newcomer may be gone
            if host.seeds or world.profile.moves or world.model.cloned:  # else it is the first
                host.seeds = tuple(it.seed for it in self._last_seeds(host))

    def _last_seeds(self, host: Host) -> list[Host]:
        """Return all hosts; but a host must find its clone by their peers, if there are any."""
        hosts = list(self._world.hosts.values())
        peers = any(it.running and it.node not in self._world.model.cloned for it in hosts)
        return [it for it in hosts if it is host or it.node != host.node or not peers]

    def _trouble(self, end: float) -> None:
        """Cause changes and faults until that time."""
        world, rng = self._world, self._rng
        self._faults_end_at = end
        total = sum(rate for rate, _ in self._rates)
        if not total:
            world.run(end - world.now)
        while world.now < end:
            world.run(min(rng.expovariate(total), end - world.now))
            point = rng.uniform(0, total)
            for rate, happen in self._rates:
                point -= rate
                if point <= 0:
                    happen()
                    break

    def _boot_all(self) -> None:
        """Start all nodes with a complete mesh."""
        world = self._world
        for number in range(world.profile.nodes):
            self._boot(number, seeds=())
        world.run(world.profile.timing.settle_after + 1)  # without peers no messages are needed
        preconnect(world)
        for host in world.hosts.values():
            host.seeds = tuple(map(world.seed_of, world.names[:SEEDS]))
        world.run(AT_PEACE)

    def _boot(self, number: int, seeds: tuple[str, ...] | None = None) -> None:
        """Start a node for the first time, with its services."""
        world = self._world
        name = chr(ord("a") + number) if number < LETTERS else f"node{number:03}"
        if seeds is None and world.profile.nodes > SEEDS_ARE_ALL:
            seeds = tuple(world.hosts)[:SEEDS]
        world.start(name, seeds=seeds)
        for instance in range(world.profile.services):
            world.register(name, SERVICES[instance % len(SERVICES)], f"s{instance}")

    def _running(self) -> list[str]:
        return [name for name, host in sorted(self._world.hosts.items()) if host.running]

    def _some_key(self, node: str) -> Key | None:
        return self._rng.choice(list(self._world.hosts[node].services) or [None])

    def write(self) -> None:
        """Register, update or end some entries of one node."""
        running = self._running()
        if not running:
            return
        world, rng = self._world, self._rng
        node = rng.choice(running)
        if world.hosts[node].paused:
            return
        for _ in range(rng.choice((1, 1, 1, 3, 8))):
            key = self._some_key(node)
            what = rng.random()
            if key is None or what < 0.4:
                kind = Kind.PRESENCE if rng.random() < 0.2 else Kind.SERVICE
                name = f"i{rng.randrange(INSTANCES)}"
                world.register(node, rng.choice(SERVICES), name, kind=kind)
            elif what < 0.7:
                usable = not (world.profile.serving and rng.random() < 0.2)
                world.update(node, key[1], key[2], kind=key[0], usable=usable)
            else:
                world.withdraw(node, key[1], key[2], kind=key[0], cause=rng.choice(ENDINGS))

    def change_presence(self) -> None:
        """Let a user join, change or leave on one node."""
        world, rng = self._world, self._rng
        name, user = rng.choice(world.names), f"u{rng.randrange(INSTANCES)}"
        if not world.hosts[name].awake:
            return
        if (Kind.PRESENCE, TOPIC, user) not in world.hosts[name].services:
            world.register(name, TOPIC, user, kind=Kind.PRESENCE)
        else:
            rng.choice((world.update, world.withdraw))(name, TOPIC, user, kind=Kind.PRESENCE)

    def _change_rule(self) -> None:
        """Set or end a pause on one node."""
        world, rng = self._world, self._rng
        host = world.hosts[rng.choice(world.names)]
        service, node = rng.choice(SERVICES), world.hosts[rng.choice(world.names)].node
        tagged = Selector(service, (f"i{rng.randrange(INSTANCES)}",))
        selector = rng.choice((Selector(service), tagged, Selector(node=node)))
        ends = rng.random() < 0.5
        if isinstance(host, RuledHost) and host.awake:
            host.change_rule(selector, ends=ends, for_ms=0 if ends else rng.choice((0, 0, 8_000)))

    def _take_turns(self) -> None:
        """Let some hosts attempt a turn or a guarded pause, or end the pauses."""
        world, rng = self._world, self._rng
        floors = dict.fromkeys(SERVICES, 2) if world.seed % 2 else {}
        # A punctual world checks each pause, which cannot foresee the return of an empty service.
        if world.seed % 5 < len(SERVICES) and not world.profile.is_punctual:
            floors[SERVICES[world.seed % 5]] = 0
        at_once, what = rng.choice((1, 2, 5)), rng.random()
        for name in rng.sample(world.names, rng.choice((1, 2, len(world.names)))):
            host = world.hosts[name]
            if not (isinstance(host, TurnHost) and host.awake and host.has_met_its_peers):
                continue
            if what < 0.6:
                demand, seconds = (
                    Demand(Selector(node=host.node), floors, at_once),
                    rng.uniform(1, 4),
                )
                host.attempt(demand, seconds, partial(disturb, world, host, seconds))
            elif what < 0.8:
                host.attempt(Demand(Selector(node=world.hosts[rng.choice(world.names)].node)))
            else:
                for rule in list(host.rules.in_force):
                    host.change_rule(rule.selector, ends=True)

    def _outage(self, lasts: float | None) -> float:
        return self._rng.uniform(0.1, 1) * (lasts or self._world.profile.outage)

    def _cut(self) -> None:
        world, rng = self._world, self._rng
        names = sorted(world.hosts)
        if world.profile.turns and rng.random() < 0.5:
            world.close_firewall(rng.choice(names))
        elif rng.random() < 0.5:
            some = set(rng.sample(names, rng.randint(1, len(names) - 1)))
            is_firewall = world.profile.serving and rng.random() < 0.8
            world.partition(some, set(names) - some, agents_only=is_firewall)
        else:
            source, target = rng.sample(names, 2)
            world.cut(source, target)
            if rng.random() < 0.5:
                world.cut(target, source)
        world.at(self._outage(world.profile.cut_lasts), world.heal)

    def _cut_racks(self) -> None:
        """Cut a few hosts off from a rack: hosts with neighbouring names. The rest reaches both."""
        world, rng = self._world, self._rng
        first = rng.randrange(len(world.names))
        names = world.names[first:] + world.names[:first]
        few = rng.randint(1, 1 + len(names) // 8)
        rack = rng.randint(1, max(1, len(names) // 2))
        world.partition(set(names[:few]), set(names[few : few + rack]))
        world.at(self._outage(world.profile.cut_lasts), world.heal)

    def _clog(self) -> None:
        world = self._world
        source, target = self._rng.sample(sorted(world.hosts), 2)
        world.clog(source, target)
        lasts = self._outage(world.profile.clog_lasts)
        world.at(lasts, lambda: world.unclog(source, target))

    def _crash(self) -> None:
        running = self._running()
        if len(running) <= (SURVIVORS if self._world.profile.for_good else 0):
            return
        world, rng = self._world, self._rng
        name = rng.choice(running)
        how, restore = rng.random(), rng.choice((Restore.STORE, Restore.STORE, Restore.NOTHING))
        if how < 0.4:
            world.crash(name)
        elif how < 0.7:
            world.stop(name)
        elif how < 0.85:
            world.power_off(name)
            restore = Restore.REBOOT
        else:
            world.leave(name)
        away = self._outage(world.profile.away_lasts)
        if not world.profile.for_good:
            world.at(away, lambda: self._start(name, restore))
        key = self._some_key(name)
        if key is not None and rng.random() < 0.3:  # it ends while its agent is away
            world.withdraw(name, key[1], key[2], kind=key[0], cause=CauseWord.EXIT)

    def _start(self, name: str, restore: Restore) -> None:
        if not self._nobody_comes and not self._world.hosts[name].running:
            back = self._rng.choice((0.0, 0.0, 0.0, 5.0))
            if self._world.profile.backups and restore is not Restore.REBOOT:
                restore = self._rng.choice((Restore.OLD, Restore.PART, restore))
            self._world.start(name, restore=restore, clock_back=back)

    def _join(self, name: str) -> None:
        running = self._running()
        if running and not self._nobody_comes:
            self._world.start(name, seeds=(self._rng.choice(running),))

    def _forget(self) -> None:
        """Make an agent forget a node that is not alive for it, as an operator does."""
        world, rng = self._world, self._rng
        choices = [
            (name, peer.replica.node)
            for name in self._running()
            if not world.hosts[name].paused
            for peer in members_of(world.replica(name)).peers.values()
            if peer.state is not NodeState.ALIVE
        ]
        if choices:
            world.forget(*rng.choice(choices))

    def _pause(self) -> None:
        awake = [name for name in self._running() if not self._world.hosts[name].paused]
        if awake:
            name = self._rng.choice(awake)
            self._world.pause(name, self._outage(self._world.profile.pause_lasts))

    def _roll_back(self) -> None:
        """Take a snapshot of a host's memory, or restore the last one."""
        world, rng = self._world, self._rng
        name = rng.choice(world.names)
        if name in self._snapshots and rng.random() < 0.6:
            if not world.profile.for_good:
                world.roll_back(name, self._snapshots[name])
        elif world.hosts[name].awake and world.hosts[name].settled:
            self._snapshots[name] = world.snapshot(name)

    def _back_up(self) -> None:
        """Copy a state directory."""
        self._world.back_up(self._rng.choice(self._world.names))

    def _move(self) -> None:
        """Give a host a new address, or that of another one."""
        name, other = self._rng.sample(self._world.names, 2)
        swap = self._rng.random() < 0.3 and len(self._world.names) > 2  # else no host knows both
        self._world.move(name, other if swap else "")

    def _clone(self) -> None:
        """Copy the disk or the memory of a host, each host at most once."""
        world, rng = self._world, self._rng
        host = world.hosts[rng.choice(world.names)]
        if host.node in world.model.cloned:
            return
        if not world.profile.moves and rng.random() < 0.3:
            host.advertise = host.endpoint
        memory = host.awake and host.settled and rng.random() < 0.5
        world.clone(host.name, memory=memory, seeds=(rng.choice(world.names),))

    def _starve(self) -> None:
        """Pause an agent again and again, as with a CPU quota or on a swapping host."""
        world, rng = self._world, self._rng
        name = rng.choice(world.names)
        end = min(world.now + 3 * self._outage(None), self._faults_end_at)
        lasts, every = rng.uniform(0.3, 1.7), rng.uniform(2.0, 5.0)

        def again() -> None:
            if world.now < end:
                if world.hosts[name].awake:
                    world.pause(name, lasts)
                world.at(every, again)

        again()


def preconnect(world: Cluster) -> None:
    """Make all running agents know each other, with their chains, as if they had just synced.

    If a thousand agents start one by one, they exchange half a million Hellos before the simulation
    of interest begins.
    The rest of the first contact is left to the agents: the Welcomes, and becoming ready.
    """
    running = [host for _, host in sorted(world.hosts.items()) if host.running]
    known = {host.name: _whole(host) for host in running}
    for host in running:
        effects: list[Effect] = []
        for other in running:
            if other is not host:
                effects += _meet(host, other, known[other.name])
        host.done("knows all other nodes", effects)


def _whole(host: Host) -> Delta:
    assert host.replica is not None
    own = host.replica.own
    delta = own.delta_since(0)
    assert delta is not None
    assert delta.until == own.clock, "more services than one message can have"
    return delta


def _meet(host: Host, other: Host, delta: Delta) -> list[Effect]:
    assert host.replica is not None
    members, now = members_of(host.replica), host.clock()
    peer, effects = members.learn(delta.replica, other.endpoint, 0.0, now, direct=True)
    assert peer is not None
    members.on_handshake_done(peer)
    return effects + members.joined(peer, peer.node.chain.join(delta) or [], now)


def run_seed(
    seed: int,
    echo: Callable[[str], None] | None = None,
    profile: Profile | None = None,
    progress: Progress | None = None,
) -> Report:
    """Run one seed until all agents agree, with this profile or the one of the seed."""
    world = World(seed, profile or Profile.swarm(seed), echo, progress)
    failure, agreement = None, 0.0
    try:
        with collecting_less(world.profile):
            Chaos(world).run()
            agreement = world.settle()
    except CheckFailed as failed:
        failure = failed
    except AssertionError as failed:  # in the core itself
        failure = CheckFailed("an assertion of the core", "world", repr(failed))
    return Report(
        seed,
        world.profile,
        failure,
        world.trace.digest(),
        world.trace.steps,
        world.now,
        agreement,
        sum(len(host.observer.events) for host in world.hosts.values()),
        dict(sorted(world.sent.items())),
        world.network.messages,
        world.network.bytes,
        len(world.hosts) * world.now,
        world.trace.tail(TAIL_LINES) if failure is not None else [],
    )


@contextmanager
def collecting_less(profile: Profile) -> Iterator[None]:
    """Run the garbage collector less often in a large world, where little is garbage.

    It would examine a million chains again and again, for a third of the run's time.
    """
    before = gc.get_threshold()
    if profile.nodes > LARGE:
        gc.set_threshold(1_000_000, *before[1:])
    try:
        yield
    finally:
        gc.set_threshold(*before)
