"""A small settled cluster for the stories, and functions that interfere with its network."""

from collections.abc import Callable
from dataclasses import dataclass, field

from discoagent.core.effects import NodeState
from discoagent.core.messages import (
    DeltaMessage,
    DigestReply,
    Heartbeat,
    Message,
    ProbeReply,
    SyncChunk,
    Welcome,
)
from discoagent.sim import Profile, World
from discoagent.sim.chaos import preconnect
from discoagent.sim.network import Channel
from discoagent.wire import codec
from discoagent.wire.fields import WireError

Wanted = Callable[[Message], bool]
ALWAYS = 1_000_000


def is_push(message: Message) -> bool:
    """Is it what an owner pushes?"""
    return isinstance(message, DeltaMessage)


def is_heartbeat(message: Message) -> bool:
    """Is it a heartbeat?"""
    return isinstance(message, Heartbeat)


def is_tale(message: Message) -> bool:
    """Return whether a message reports on third nodes."""
    return isinstance(message, Welcome | ProbeReply | DigestReply)


def is_chunk(message: Message) -> bool:
    """Is it an answer of the sync?"""
    return isinstance(message, SyncChunk)


def three(seed: int = 1, profile: Profile | None = None, names: str = "abc") -> World:
    """Agents that know each other, one service each."""
    world = World(seed, profile)
    for name in names:
        world.start(name)
    world.run(4)
    for name in names:
        world.register(name, "web", name)
    for _ in range(20):
        world.run(1)
        if all(len(world.shown(name)) == len(names) for name in names):
            world.run(1)
            return world
    raise AssertionError("they do not agree")


def many(number: int, seed: int = 1, profile: Profile | None = None) -> World:
    """Return a cluster at peace of the nodes n000, n001 ... with one service each."""
    world = World(seed, profile)
    for place in range(number):
        name = f"n{place:03}"
        world.start(name, seeds=())
        world.register(name, "web", name)
    world.run(world.profile.timing.settle_after + 1)
    preconnect(world)
    world.run(2)
    return world


def no_event_within(world: World, seconds: int) -> None:
    """Demand that no agent has an event for so long."""

    def events() -> int:
        return sum(len(world.events(name)) for name in world.names)

    before = events()
    for _ in range(seconds):
        world.run(1)
        assert events() == before


def everywhere(world: World, names: str, entry: str) -> bool:
    """Do all these agents show it?"""
    return all(entry in world.shown(name) for name in names)


def state(world: World, observer: str, node: str) -> NodeState | None:
    """Return how one agent sees another; None if it does not know it."""
    views = world.replica(observer).members(world.hosts[observer].clock())
    return next((view.state for view in views if view.replica.node == node), None)


def clock(world: World, observer: str, node: str) -> int:
    """Return up to which clock one agent shows another's entries."""
    position = world.replica(observer).position(node)
    assert position is not None
    return position[1]


def told(world: World, name: str) -> list[tuple[str, str, str]]:
    """Return the events of an agent's watchers: (kind, id@node, cause)."""
    rows = []
    for event in world.events(name):
        entry = event.entry or event.before
        assert entry is not None
        rows.append((event.kind.value, f"{entry.id}@{event.node}", event.cause.word))
    return rows


@dataclass
class Rule:
    """The treatment of the next `times` wanted messages from one host to another.

    `delay`: they arrive so many seconds late; None: they are held until `release`, or forever.
    """

    world: World
    source: str
    target: str
    wanted: Wanted
    times: int
    delay: float | None
    met: int = 0
    kept: list[tuple[Channel, bytes]] = field(default_factory=list)

    def take(self, channel: Channel, frame: bytes) -> None:
        """Have one frame off its way."""
        self.met += 1
        if self.delay is None:
            self.kept.append((channel, frame))
        else:
            self._arrives(self.delay, channel, frame)

    def release(self) -> None:
        """Deliver all held messages now."""
        kept, self.kept = self.kept, []
        for channel, frame in kept:
            self._arrives(0.0, channel, frame)

    def _arrives(self, delay: float, channel: Channel, frame: bytes) -> None:
        host = self.world.hosts[self.target]
        if channel is Channel.PUBLISH:
            host.hearing.comes(self.world.now + delay, self.source, codec.decode(frame))
        else:
            self.world.at(delay, lambda: host.arrived(frame) if host.running else None)


class Interference:
    """Holds or delays chosen messages of a world."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rules: list[Rule] = []
        world.network.lose = self

    def keep(self, source: str, target: str, wanted: Wanted, times: int = 1) -> Rule:
        """Hold the next messages of that kind until the rule releases them."""
        return self._add(Rule(self._world, source, target, wanted, times, None))

    def delay(self, source: str, target: str, wanted: Wanted, by: float, times: int = 1) -> Rule:
        """Let the next messages of that kind arrive `by` seconds late."""
        return self._add(Rule(self._world, source, target, wanted, times, by))

    def _add(self, rule: Rule) -> Rule:
        self._rules.append(rule)
        return rule

    def __call__(self, source: str, target: str, channel: Channel, frame: bytes) -> bool:
        """Decide on one frame: true if the network is not to carry it."""
        if not self._rules:
            return False
        try:
            message = codec.decode(frame).message
        except WireError:  # of a newer release
            return False
        for rule in self._rules:
            here = (source, target) == (rule.source, rule.target) and rule.met < rule.times
            if here and rule.wanted(message):
                rule.take(channel, frame)
                return True
        return False


def drop_for(world, seconds, source, target, kinds):
    """Lose the messages of these kinds from one node to another, for the next seconds."""
    until = world.now + seconds
    Interference(world).keep(
        source, target, lambda it: isinstance(it, kinds) and world.now < until, ALWAYS
    )
