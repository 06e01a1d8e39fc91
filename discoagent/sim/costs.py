"""A host that pays for its work with processor time, so that it can be overloaded.

Like an agent it has two threads. The main thread ticks, dials and handles messages. The I/O thread
of libzmq connects, shakes hands, and reads and writes every frame.

The costs are rough figures of agents with a cluster key, in seconds of one core.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf

from discoagent.core.effects import Answer, Broadcast, DialOutcome, Send
from discoagent.core.messages import Envelope, Farewell, Heard, Message
from discoagent.core.timing import TICK
from discoagent.sim.host import Cluster, Host
from discoagent.sim.model import ModelReplica
from discoagent.sim.network import (
    DIAL_HALF,
    NO_ROUTE,
    QUEUE_MAX,
    Hearing,
    Links,
    Network,
    Route,
)
from discoagent.sim.processor import Action, Processor, Thread
from discoagent.wire.fields import WireError

# The main thread
START = 0.35
HEARTBEAT = 40e-6  # at its receiver, with a share of the ticks
MESSAGE = 120e-6  # at each end
MEMBER_REPORT = 10e-6
DIAL = 450e-6
# The I/O thread
FRAME = 30e-6  # to write or read all frames that wait for one connection
ACCEPT = 300e-6  # a dial
ATTEMPT = 2 * 80e-6  # to connect; a link has two connections
HANDSHAKES = 2 * 600e-6  # at each end of a link

ROUND_TRIPS = 3  # of a handshake: the greetings, and two of CURVE
RECONNECT = (0.2, 0.4)  # seconds between two attempts of libzmq


class ChargedHost(Host):
    """A host whose every step waits for one of its threads. At first it has a core of its own."""

    def __init__(self, world: Cluster, name: str, node: str) -> None:
        super().__init__(world, name, node)
        processor = Processor(world)
        self.main = Thread(world, processor, self._waited)
        self.io = Thread(world, processor, self._waited)
        self.links: ChargedLinks = ChargedLinks(self, world.network)
        self.hearing = ChargedHearing(self, world.network)

    def run_on(self, processor: Processor) -> None:
        """Move both threads to a processor."""
        self.main.processor = self.io.processor = processor

    def _waited(self, seconds: float) -> None:
        """Record a long wait for the checks: like a pause, it is a reason for silence."""
        if seconds > TICK:
            now = self.world.now
            self.stood_still += min(seconds, now - self.held_up)
            self.unreachable = self.held_up = now

    def later(self, delay: float, action: Action) -> None:
        """Run an action after a delay, as soon as the main thread is free."""
        super().later(delay, partial(self.main.run, 0.0, action))

    def end(self) -> None:
        """End the process with its threads."""
        self.main.clear()
        self.io.clear()
        super().end()

    def _tick(self, life: ModelReplica) -> None:
        if self.life is life and self.running:
            self.main.run(0.0, partial(super()._tick, life))

    def _note_heartbeat(self, envelope: Envelope) -> Heard:
        self.main.charge(HEARTBEAT)
        return super()._note_heartbeat(envelope)

    def arrived(
        self, frame: bytes, key: str = "", via: tuple[str, ...] = (), route: Route = NO_ROUTE
    ) -> None:
        """Pass a message through both threads."""
        cost, sender = MESSAGE, None
        with suppress(WireError):
            envelope = self.world.decode(frame)
            cost, sender = _cost(envelope.message), envelope.sender
        handle = partial(super().arrived, frame, key, via, route)
        self.io.run(FRAME, partial(self.main.run, cost, handle), batch=("read", sender, route))

    def loses(self, other: Host) -> None:
        """Notice that the other host's process ended; libzmq begins to connect again."""
        super().loses(other)
        for endpoint in other.endpoints:
            self.links.broke(endpoint)

    def linked(self, endpoint: str) -> None:
        """See that the handshakes with an endpoint are complete."""
        assert self.replica is not None
        label = f"connection to {endpoint} is made"
        self.later(0.0, partial(self._turn, label, self.replica.link_up, endpoint))

    def _dial(self, endpoint: str) -> None:
        """Dial. The greeting is sent by the target's I/O thread, which may be too late."""
        outcome, delay = self.world.network.dial(self.name, endpoint)
        self.main.charge(DIAL)
        if outcome is not DialOutcome.OPEN:
            self.later(delay, partial(self._dialled, endpoint, outcome))
            return
        outcomes = [DialOutcome.MUTE]

        def pass_on() -> None:
            if outcomes:
                self._dialled(endpoint, outcomes.pop())

        def greeted() -> None:
            if outcomes and self.life is life:
                outcomes[0] = DialOutcome.OPEN
                self.later(delay, pass_on)

        life = self.life
        self.at(endpoint).io.run(ACCEPT, greeted)
        self.later(DIAL_HALF, pass_on)

    def at(self, endpoint: str) -> "ChargedHost":
        """Return the host that has answered at an endpoint."""
        host = self.world.network.host_at(endpoint)
        assert isinstance(host, ChargedHost)
        return host


def _cost(message: Message) -> float:
    return MESSAGE + MEMBER_REPORT * len(getattr(message, "members", ()))


@dataclass(slots=True)
class Link:
    """Both connections to an endpoint, from the first attempt until they end or are closed."""

    endpoint: str
    waiting: list[Send] = field(default_factory=list)  # for the end of the handshakes
    accepted: bool = False


class ChargedLinks(Links):
    """Links that carry nothing until the I/O threads of both ends have shaken hands."""

    _host: ChargedHost

    def __init__(self, host: ChargedHost, network: Network) -> None:
        super().__init__(host, network)
        self._links: dict[str, Link] = {}

    def connect(self, endpoint: str) -> None:
        """Begin to connect, unless there is a link."""
        if endpoint not in self._links:
            self._open(Link(endpoint), 0.0)

    def broke(self, endpoint: str) -> None:
        """Connect again after the other end has closed the connections."""
        link = self._links.get(endpoint)
        if link is not None and link.accepted:
            self._open(Link(endpoint, link.waiting), self._timeline.random.uniform(*RECONNECT))

    def hang_up(self, endpoint: str) -> None:
        """Close a link. Handshakes in progress and waiting messages are lost."""
        self._links.pop(endpoint, None)
        super().hang_up(endpoint)

    def clear(self) -> None:
        """Drop all links, because the process ended."""
        self._links.clear()
        super().clear()

    def _open(self, link: Link, delay: float) -> None:
        self._links[link.endpoint] = link
        self._until_made[link.endpoint] = self._last_made[link.endpoint] = inf
        self._step(link, delay, self._host, ATTEMPT, self._attempt)

    def _step(
        self, link: Link, delay: float, by: ChargedHost, cost: float, then: Callable[[Link], None]
    ) -> None:
        """Give an I/O thread a job after a delay. The steps of a link end when it does."""

        def if_open(action: Action) -> None:
            if self._links.get(link.endpoint) is link:
                action()

        job = partial(by.io.run, cost, partial(if_open, partial(then, link)))
        self._timeline.at(delay, partial(if_open, job))

    def _attempt(self, link: Link) -> None:
        outcome, delay = self._network.dial(self._host.name, link.endpoint)
        if outcome is DialOutcome.OPEN:
            link.accepted = True
            self._shake_hands(2 * ROUND_TRIPS, link)
        else:
            delay += self._timeline.random.uniform(*RECONNECT)
            self._step(link, delay, self._host, ATTEMPT, self._attempt)

    def _shake_hands(self, steps: int, link: Link) -> None:
        """Let both ends take turns, the other one first."""
        host, timeline = self._host, self._timeline
        if steps:
            by = host if steps % 2 else host.at(link.endpoint)
            latency = timeline.random.uniform(*timeline.profile.latency)
            then = partial(self._shake_hands, steps - 1)
            self._step(link, latency, by, HANDSHAKES / ROUND_TRIPS, then)
            return
        self._until_made[link.endpoint] = self._last_made[link.endpoint] = timeline.now
        while link.waiting:
            self._write(link, link.waiting.pop(0))
        host.linked(link.endpoint)

    def send(self, effect: Broadcast | Send | Answer) -> None:
        """Pass a message to the I/O thread."""
        host, send = self._host, partial(super().send, effect)
        match effect:
            case Send(_, Farewell()):  # the process waits for that before it ends
                send()
            case Broadcast():
                host.io.run(FRAME * len(self._subscribers()), send, batch="publish")
            case Answer(to, message):
                host.main.charge(_cost(message))
                host.io.run(FRAME, send, batch=("answer", to))
            case Send(endpoints, message):
                for endpoint in endpoints:
                    host.main.charge(_cost(message))
                    self._write(self._links[endpoint], Send((endpoint,), message))

    def _subscribers(self) -> list[str]:
        hosts, endpoint = self._network.hosts, self._host.endpoint
        return [name for name, host in hosts.items() if host.links.hear(endpoint)]

    def _write(self, link: Link, effect: Send) -> None:
        def write() -> None:
            if self._links.get(link.endpoint) is link:
                Links.send(self, effect)

        if self._until_made[link.endpoint] < inf:
            self._host.io.run(FRAME, write, batch=("ask", link.endpoint))
        elif len(link.waiting) < QUEUE_MAX:
            link.waiting.append(effect)


class ChargedHearing(Hearing):
    """Heartbeats that a tick finds only after the I/O thread has read them."""

    def __init__(self, host: ChargedHost, network: Network) -> None:
        super().__init__(network, host.name)
        self._host = host

    def comes(self, arrival: float, source: str, heartbeat: Envelope) -> None:
        """Add a heartbeat that reaches the kernel at this time."""
        host, timeline = self._host, self._network.timeline

        def read() -> None:
            Hearing.comes(self, timeline.now, source, heartbeat)

        def arrive() -> None:
            if host.running:
                host.io.run(FRAME, read, batch=("hear", source))

        timeline.at(arrival - timeline.now, arrive)

    follows = comes
