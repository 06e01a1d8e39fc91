"""The transport: messages to and from the other agents, over four kinds of ZeroMQ sockets.

    ROUTER  port P      receives the messages of all peers, and answers over the same connection
    PUB     port P + 1  this node's heartbeats (`publisher.py`)
    DEALER  one a peer  messages to it, and its answers
    SUB     the heartbeats of all peers; it does not wake the loop: `drain_heartbeats` reads it

Nothing here blocks or retries. If a queue is full, the message is dropped and counted, and the
protocol repairs the loss. A question is also dropped while the same one is still on its way
(`repeats.py`).
"""

import asyncio
import contextlib
import os
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from time import monotonic

import zmq

from discoagent.core.dialler import DIAL_TIMEOUT
from discoagent.core.digest import hashed
from discoagent.core.effects import DialOutcome
from discoagent.core.entry import ReplicaId
from discoagent.core.limits import DEFAULT_BUDGETS, NODES_MAX
from discoagent.core.messages import (
    NO_EXTENSIONS,
    Envelope,
    Heard,
    Heartbeat,
    Hello,
    Message,
    ProbeReply,
    SyncRequest,
    Welcome,
)
from discoagent.core.timing import CONNECT_TIMEOUT
from discoagent.endpoints import Endpoint, parse
from discoagent.mesh.backlog import Backlog, Progress
from discoagent.mesh.curve import (
    Authenticator,
    KeyRefusal,
    Keys,
    NodeKey,
    refused_inbound,
)
from discoagent.mesh.dialling import dial
from discoagent.mesh.lag import LagGauge
from discoagent.mesh.links import Link, Publishers
from discoagent.mesh.listeners import Listeners, lend
from discoagent.mesh.publisher import Publisher
from discoagent.mesh.quotas import PeerConnections, Rates, UnreadAnswers
from discoagent.mesh.repeats import Repeats
from discoagent.mesh.screening import Screen
from discoagent.mesh.sockets import (
    ACCEPTED,
    CONNECTED,
    HANDSHAKE_FAILED,
    LINK_DOWN,
    LINK_UP,
    Drain,
    Monitor,
    TcpConnection,
    descriptor_of,
    descriptors,
    new_context,
    new_router,
    new_subscriber,
    peer_of,
    routing_id,
    send_routed,
)
from discoagent.mesh.traffic import ArrivalGauge, Traffic, TrafficGauge
from discoagent.mesh.unfinished import Source, Unfinished
from discoagent.model.cluster_key import ClusterKey
from discoagent.system.troubles import UNTIL_ENDED, Troubles
from discoagent.wire.codec import (
    SUFFIXES,
    decode,
    encode,
    heartbeat_reader,
    is_push,
    of_wall_clock,
    topic,
)
from discoagent.wire.fields import WireError

__all__ = ["Transport", "routing_id"]

SHARED_FRAME_BYTES_MIN = 16 * 1024  # frames of this size are shared by the queues of all peers
HEARTBEATS_PER_DRAIN = 4096  # at least; the rest waits for the next tick
SUBSCRIPTIONS_TURN = 0.05  # seconds: this monitor has the events of all links, and frees theirs
PEERS_COUNTED_MAX = 1024
ASKERS_MAX = 2 * NODES_MAX
FLOOD_MAX = 50_000  # messages (or units) read from a socket before it was empty once
FLOOD_UNIT_BYTES = 4096
SHED_PER_TURN = 1_000  # pushes of a backlog; dropping must outpace their arrival
PARTS_MAX = 16  # of a message that is only dropped; with more, its connection is closed
RATE_UNIT_BYTES = 16 * 1024
GREETINGS = (Hello, Welcome)
UNKNOWN_SENDER = ("",)  # a heartbeat whose connection has ended


def _ignore(*_: object) -> None:
    """Ignore a report: the default of optional callbacks."""


class Transport:
    """The sockets of one agent. All calls and callbacks run in the thread of the event loop.

    `counters` has the dropped messages and failed connections by (socket, reason); the socket is
    router, dealer, sub or pub. `manual/reference.md` explains the reasons that concern operators,
    and `WireError` has those of frames that cannot be decoded. The others are:

    - `unreachable`, `no-link`: not sent, as the asker is gone or the endpoint is not connected.
    - `repeated`: not sent, as the same question still waits for its answer on that connection.
    - `frames`: the message has several frames.
    - `misplaced`: this socket does not carry that kind of message.
    - `identity`: the message names another sender than the one that made the connection.
    - `replaced`: the message was queued on a connection without a key that its peer has replaced.
    - `entry`: the message has an invalid entry.
    - `endpoint`: an address is malformed.
    - `unfinished`: the peer sent more than a message may have, and did not end the message.
    - `silent`: a connection on the WAN was replaced, because no answer came.

    `nonsense` counts the rejected messages by the address of the peer (for a DEALER its endpoint).
    """

    def __init__(
        self,
        *,
        replica: ReplicaId,
        cluster: str,
        bind: str,
        keys: Keys | None = None,
        messages_per_second: int = DEFAULT_BUDGETS.node_messages,
        wall_ms: Callable[[], int] | None = None,
        screen: Screen | None = None,
    ) -> None:
        """Listen. Reading and `connect` need `start`. Raises ValueError, or as `Listeners`.

        Without `keys` every peer has access. `wall_ms` is included in answers to probes, so that
        peers can detect wrong clocks.
        """
        self.counters: Counter[tuple[str, str]] = Counter()
        self.nonsense: Counter[str] = Counter()
        self._replica = replica
        self._topic = topic(cluster)
        self._read_heartbeat = heartbeat_reader(cluster)
        self._keys = keys or Keys((None,), NodeKey.new())
        self._rates = Rates(messages_per_second)
        self._wall_ms = wall_ms
        self._screen = screen or Screen()
        self._links: dict[str, Link] = {}
        self._repeats = Repeats()
        self._lookups = Troubles("lookup", lasts=UNTIL_ENDED)
        self._unbroken: Counter[str] = Counter()
        self._askers: dict[bytes, TcpConnection] = {}  # by routing id
        self._asking: dict[int, bytes] = {}  # the routing ids by descriptor
        self._ended: set[int] = set()  # descriptors, since the ROUTER was last empty
        self._doubtful: set[bytes] = set()  # askers whose connection may be that of another peer
        self._unread = UnreadAnswers()
        self._routes: OrderedDict[ReplicaId, tuple[bytes, str]] = OrderedDict()
        self._publishers: Publishers = defaultdict(dict)
        self._publisher_at: dict[int, tuple[str, int] | None] = {}  # by descriptor
        self._subscribed: set[int] = set()  # the descriptors of the SUB
        self._unfinished = Unfinished(self._sources, self._on_unfinished)
        self._unfinished.encrypted = any(self._keys.cluster)
        self._backlog = Backlog(self._router_progress)
        self._endless = Troubles("mesh")
        self._secret = os.urandom(16)  # for routing ids that no peer can guess
        self._readers: list[Drain | Monitor] = []
        self._listeners = Listeners(parse(bind, field="bind", any_port=True))
        self.bound: Endpoint = self._listeners.bound
        self._connections = PeerConnections(
            self.bound.port,
            partial(self._count, reason="refused"),
            self._asking,
        )
        self._gauge, self._arrivals = TrafficGauge(self.bound.port), ArrivalGauge()
        self._context = new_context()
        self._authenticator = Authenticator(self._context, self._admit)
        self._router = new_router(self._context)
        self._publisher = Publisher(
            self._context, self._listeners.publisher, self._connections, partial(self._count, "pub")
        )
        self._subscriber = new_subscriber(self._context, self._topic)
        self.lag = LagGauge(self._context)

    def start(
        self,
        *,
        on_envelope: Callable[[Envelope], None],
        on_link: Callable[[str, bool], None] = _ignore,
        on_nonsense: Callable[[str, str, WireError], None] = _ignore,
        on_refused: Callable[[KeyRefusal], None] = _ignore,
        on_key: Callable[[ClusterKey | None], None] = _ignore,
        on_admitted: Callable[[str], None] = _ignore,
        check: Callable[[Envelope], None] = _ignore,
    ) -> None:
        """Start reading. Needs a running event loop; messages that arrived before are not lost.

        `on_envelope` is called with every message but heartbeats; `on_link` with an endpoint and
        whether it is connected; `on_nonsense` with the socket, the peer and the reason of each
        rejected frame; `on_refused` with each connection that failed because of its keys; `on_key`
        with the key that a peer has accepted; `on_admitted` with the address of each peer that this
        agent has accepted. `check` may reject a message by raising WireError.
        """
        assert not self._readers, "started once"
        self.on_envelope = on_envelope
        self._on_link, self._on_nonsense = on_link, on_nonsense
        self._on_refused = on_refused
        self._on_key, self._on_admitted = on_key, on_admitted
        self._check = check
        self._loop = asyncio.get_running_loop()
        self._authenticator.start()
        self._router_drain = Drain(self._router, self._take_question)
        events = CONNECTED | LINK_UP | LINK_DOWN
        self._subscriptions = Monitor(
            self._context, self._subscriber, events, self._on_subscription, SUBSCRIPTIONS_TURN
        )
        self._router_monitor = self._monitor_router()
        self._readers = [self._subscriptions, self._router_drain, self._router_monitor]
        self._publisher.start()
        self._listen()

    def _admit(self, address: str) -> bool:
        """Admit a peer that has the key. The authenticator's thread calls it."""
        with contextlib.suppress(RuntimeError):  # the event loop is closed
            self._loop.call_soon_threadsafe(self._on_admitted, address.partition("%")[0])
        return True

    def _listen(self) -> None:
        """Let peers connect that have the first key."""
        lend(self._listeners.router, self._router, self._keys.cluster[0])
        self._publisher.use_key(self._keys.cluster[0])

    def use_keys(self, keys: Keys) -> None:
        """Use these keys from now on.

        If the first is another one than before, the peers' connections end. They connect again at
        once, with one of the keys that they have.
        """
        before, self._keys = self._keys, keys
        self._unfinished.encrypted = any(keys.cluster)
        if keys.cluster[0] != before.cluster[0]:
            self._listen()
        for link in self._links.values():
            link.use(keys)

    def close(self) -> None:
        """Close everything. Waits at most 0.3 s for the last messages to connected peers."""
        self._publisher.close()
        self.lag.close()
        self._connections.close()
        self._endless.clear()
        self._listeners.close()
        for reader in self._readers:
            reader.close()
        for link in self._links.values():
            link.close(linger=True)
        self._links.clear()
        for socket in (self._router, self._subscriber):
            socket.close(0)
        self._authenticator.close()
        self._context.term()

    # ---- connections

    def connect(self, endpoint: str) -> None:
        """Open the DEALER to this endpoint and subscribe to its PUB. No effect if that is done."""
        if link := self._links.get(endpoint):
            link.wake()
            return
        try:
            self._links[endpoint] = Link(
                parse(endpoint),
                context=self._context,
                subscriber=self._subscriber,
                publishers=self._publishers,
                name=partial(self._name, endpoint),
                keys=self._keys,
                take=partial(self._take_answer, endpoint),
                on_state=partial(self._on_link, endpoint),
                on_refused=self._on_refused,
                on_key=self._on_key,
                count=partial(self._count, "dealer"),
                lookups=self._lookups,
                screen=self._screen,
            )
        except ValueError:
            self._count("dealer", "endpoint")
        except zmq.ZMQError:
            self._count("dealer", "descriptors")

    def _name(self, endpoint: str, key: ClusterKey | None) -> bytes:
        """Return the beginning of the routing ids of the connections to an endpoint.

        A peer must not be able to guess it, or it could replace the connection of another node.
        Agents without a key expect the id to show whose the connection is.
        """
        if key is None:
            return routing_id(self._replica)
        return b"s" + hashed(endpoint.encode(), 16, key=self._secret)

    def disconnect(self, endpoint: str) -> None:
        """Close both connections once their queued messages are sent. No effect if closed."""
        link = self._take_link(endpoint)
        if link is not None:
            link.close(linger=True)

    def redial(self, endpoint: str) -> None:
        """Replace both connections, which may be broken for good; queued messages are dropped.

        A handshake is not begun again because it is slow.
        """
        link = self._links.get(endpoint)
        if link is None:
            self.connect(endpoint)
        elif not link.shaking_hands:
            self._unbroken.pop(endpoint, None)
            link.redial()

    def rest(self, endpoint: str) -> None:
        """Stop reconnecting to an endpoint whose connection has just ended."""
        if link := self._links.get(endpoint):
            link.rest()

    async def dial(self, endpoint: str, seconds: float = CONNECT_TIMEOUT) -> DialOutcome:
        """Find out why an endpoint is silent, and let its link act on that."""
        link = self._links.get(endpoint)
        loop = asyncio.get_running_loop()
        began_at = loop.time()
        if link is not None and (outcome := await link.known_outcome()):
            return outcome
        # After DIAL_TIMEOUT the core dials again, and dates the failure too late. So subtract the
        # wait for an acknowledgement, and as much again for late timers.
        left = max(DIAL_TIMEOUT - 2 * (loop.time() - began_at), CONNECT_TIMEOUT)
        outcome = await dial(endpoint, min(seconds, left))
        if link is not None and link is self._links.get(endpoint):
            link.dialled(outcome)
        return outcome

    def accepted(self, endpoint: str) -> bool:
        """Return whether a process at this endpoint has accepted our connection."""
        link = self._links.get(endpoint)
        return link is not None and (link.up or link.shaking_hands)

    def _take_link(self, endpoint: str) -> Link | None:
        self._unbroken.pop(endpoint, None)
        self._repeats.forget(endpoint)
        return self._links.pop(endpoint, None)

    def linked(self, endpoint: str) -> bool:
        """Return whether the DEALER to this endpoint is connected."""
        link = self._links.get(endpoint)
        return link is not None and link.up

    def acknowledged_within(self, endpoint: str, seconds: float) -> bool:
        """Return whether the kernel at this endpoint has answered the DEALER so recently."""
        link = self._links.get(endpoint)
        sources = self._dealer_sources({endpoint: link} if link and link.up else {})
        return any(it.connection.acknowledged_within(seconds) for it in sources)

    def round_trips(self, endpoints: Iterable[str]) -> dict[str, float]:
        """Return the seconds to these endpoints and back, for those that are connected."""
        subscribers = self._connections.round_trips()
        links = {endpoint: self._links.get(endpoint) for endpoint in endpoints}
        found = {at: link and link.round_trip(subscribers) for at, link in links.items()}
        return {endpoint: seconds for endpoint, seconds in found.items() if seconds}

    def connect_round_trips(self) -> dict[str, float]:
        """Return the round trip of each link's last TCP connect; 0 if none has succeeded.

        It is also known between two handshakes, as after a peer has refused the first key.
        """
        return {endpoint: link.connect_round_trip for endpoint, link in self._links.items()}

    @property
    def unaccepted(self) -> int:
        """The number of peers' connections that libzmq has not accepted yet."""
        return self._listeners.waiting()

    def traffic(self, endpoints: Iterable[str]) -> dict[str, Traffic]:
        """Return the traffic with these endpoints since the last call, if they have a link."""
        links = {endpoint: self._links.get(endpoint) for endpoint in endpoints}
        addresses = {at: link.address for at, link in links.items() if link and link.address}
        measured = self._gauge.measure(addresses.values())
        return {endpoint: measured[address] for endpoint, address in addresses.items()}

    def arriving(self, endpoints: Iterable[str]) -> dict[str, int]:
        """Return those of the endpoints from which a large answer is arriving, with its new bytes.

        An endpoint counts from its second call in a row on.
        """
        links = {at: link for at in endpoints if (link := self._links.get(at)) and link.up}
        sources = self._dealer_sources(links)
        return self._arrivals.measure({it.socket: it.connection for it in sources})

    # ---- sending

    def broadcast(self, heartbeat: Heartbeat) -> None:
        """Publish a heartbeat to all subscribers."""
        self._publisher.send(self._topic + encode(heartbeat, None))

    def send(self, endpoints: Iterable[str], message: Message) -> None:
        """Queue a message for each of the endpoints. It is encoded once."""
        frame = self._encode("dealer", message)
        if frame is None:
            return
        is_question = type(message) in (Hello, SyncRequest)
        for endpoint in endpoints:
            link = self._links.get(endpoint)
            if link is None:
                self._count("dealer", "no-link")
                continue
            if is_question and not self._repeats.admits(endpoint, link, message, monotonic()):
                self._count("dealer", "repeated")
                continue
            try:
                link.send(frame)
            except zmq.Again:
                self._repeats.forget(endpoint)
                self._count("dealer", "full")

    def answer(self, to: ReplicaId, message: Message) -> None:
        """Queue a message for the connection on which `to` asked last."""
        frame = self._encode("router", message)
        if frame is None:
            return
        route = self._routes.get(to)
        if route is None:
            self._count("router", "unreachable")
            return
        connection = self._askers.get(route[0])
        if connection is not None and not self._unread.allows(connection, len(frame)):
            self._count("router", "unread")
            return
        if failure := send_routed(self._router, route[0], frame):
            self._count("router", failure)
        self._router_drain.arm_if_readable()

    def _encode(self, socket: str, message: Message) -> bytes | zmq.Frame | None:
        try:
            frame = encode(message, self._replica, self._extensions(message))
        except WireError:  # the peer would close the connection
            self._count(socket, "oversize")
            return None
        return frame if len(frame) < SHARED_FRAME_BYTES_MIN else zmq.Frame(frame, copy=True)

    def _extensions(self, message: Message) -> Mapping[int, bytes]:
        if type(message) in GREETINGS:
            return {SUFFIXES: b""}
        if self._wall_ms is None or type(message) is not ProbeReply:
            return NO_EXTENSIONS
        return of_wall_clock(self._wall_ms())

    # ---- receiving

    @property
    def heartbeats_left(self) -> bool:
        """True if the last `drain_heartbeats` could not read all."""
        return "sub" in self._unbroken

    def drain_heartbeats(self) -> list[Heard]:
        """Return the heartbeats that arrived since the last call.

        They are read at the tick, not as they arrive: 64 idle bare agents take 21 % of a core this
        way, and 55 % if each heartbeat wakes the loop. It also looks for unfinished messages.
        """
        self._look_for_unfinished()
        heard: list[Heard] = []
        receive, known = self._subscriber.recv, self._publisher_at
        if self._subscriptions.behind:  # a descriptor may belong to another connection by now
            known.clear()
        share = max(HEARTBEATS_PER_DRAIN, 8 * len(self._links))
        for count in range(1, share + 1):
            try:
                frame = receive(zmq.NOBLOCK, copy=False)
            except zmq.Again:
                self._emptied("sub")
                break
            descriptor = descriptor_of(frame)
            self._unfinished.read("sub", descriptor, len(frame))
            plain = None if frame.more else self._read_heartbeat(frame.bytes)
            if heartbeat := plain or self._decode_heartbeat(frame):
                at = known.get(descriptor) or known.setdefault(descriptor, peer_of(descriptor))
                heard.append(
                    (heartbeat, tuple((at and self._publishers.get(at)) or UNKNOWN_SENDER))
                )
            if count == share:
                self._bound("sub", "sub", frame, share)
        return heard

    def _decode_heartbeat(self, frame: zmq.Frame) -> Heartbeat | None:
        try:
            self._skip_more("sub", "sub", frame, self._subscriber)
            message = _decoded("sub", frame, self._topic).message
        except WireError as error:
            self._refuse("sub", _address(frame), error)
            return None
        assert type(message) is Heartbeat
        return message

    def _on_subscription(self, event: int, value: int, address: str) -> None:
        if not event & LINK_UP:
            self._publisher_at.pop(value, None)
            self._unfinished.renew(value)
        if event & CONNECTED:  # an end is not reported if this agent has hung up
            self._subscribed.add(value)
        host, _, port = address.removeprefix("tcp://").rpartition(":")
        at = (host.strip("[]").partition("%")[0], int(port or 0))
        for endpoint in list(self._publishers.get(at, ())):
            if (link := self._links.get(endpoint)) is None:
                continue
            if event & CONNECTED:
                link.subscription_began()
            else:
                link.subscription_changed(up=bool(event & LINK_UP))

    def _take_question(self) -> None:
        """Deliver the next message that is not shed."""
        for _ in range(SHED_PER_TURN):
            name = self._first(self._router, "router").bytes
            frame = self._router.recv(zmq.NOBLOCK, copy=False)
            self._supersede(name, frame)
            is_behind = self._backlog.is_behind(descriptor_of(frame), monotonic())
            if not is_behind or frame.more or not is_push(frame.buffer):
                self._deliver("router", None, frame, self._router, name=name)
                return
            self._count_read("router", "router", frame)
            self._count("router", "backlog")

    def _router_progress(self) -> Progress:
        return {
            it.descriptor: (it.bytes_taken() or 0, self._unfinished.bytes_read(it.descriptor))
            for it in self._connections.to("router")
        }

    def _supersede(self, name: bytes, frame: zmq.Frame) -> None:
        """Close the former connection of a peer that has a new one.

        The ROUTER has given the name to the new connection, and renamed the former one with its
        queue. If more data arrived on the former one, libzmq would never read or close it.
        """
        if self._asking.get(descriptor_of(frame)) == name and name not in self._doubtful:
            return  # the usual case
        connection, former = TcpConnection.of(frame), self._askers.pop(name, None)
        if former is not None and former != connection and name not in self._doubtful:
            former.end()
        self._doubtful.discard(name)
        if len(self._askers) >= ASKERS_MAX:
            oldest = next(iter(self._askers))
            self._doubtful.discard(oldest)
            self._asking.pop(self._askers.pop(oldest).descriptor, None)
        if connection is not None:
            self._askers[name] = connection
            if self._may_be_reused(connection.descriptor):
                self._doubtful.add(name)
            self._asking[connection.descriptor] = name

    def _may_be_reused(self, descriptor: int) -> bool:
        """Return whether queued messages with this descriptor may be of an earlier connection.

        libzmq reports the end of a connection before it closes the descriptor.
        """
        if descriptor not in self._ended and not self._router_monitor.catch_up():
            return True
        return descriptor in self._ended

    def _take_answer(self, endpoint: str, dealer: "zmq.Socket[bytes]") -> None:
        frame = self._first(dealer, endpoint)
        self._arrivals.read(endpoint, len(frame))
        self._deliver("dealer", endpoint, frame, dealer, via=(endpoint,))

    def _first(self, socket: "zmq.Socket[bytes]", name: str) -> zmq.Frame:
        """Return the first frame of a message; raises zmq.Again if there is none."""
        try:
            return socket.recv(zmq.NOBLOCK, copy=False)
        except zmq.Again:
            self._emptied(name)
            raise

    def _emptied(self, name: str) -> None:
        self._unbroken.pop(name, None)
        self._unfinished.emptied(name)
        if name == "router":
            self._backlog.emptied()
            self._ended.clear()

    def _deliver(
        self,
        role: str,
        peer: str | None,
        frame: zmq.Frame,
        socket: "zmq.Socket[bytes]",
        *,
        name: bytes = b"",
        via: tuple[str, ...] = (),
    ) -> None:
        """Decode a message and pass it on, or count why it was rejected."""
        self._count_read(role, peer or role, frame)
        self._skip_more(role, peer or role, frame, socket)
        routed = role == "router"
        key = _user_of(frame) if routed and self._keys.cluster[0] is not None else ""
        cost = 1 + len(frame) // RATE_UNIT_BYTES
        if routed and not self._rates.allows(key or name, cost, monotonic()):
            self._count(role, "rate")
            return
        try:
            message, sender, extensions, *_ = _decoded(role, frame)
            if routed and not key:
                self._check_route(sender, name)
            envelope = Envelope(message, sender, extensions, key, via)
            self._check(envelope)
        except WireError as error:
            self._refuse(role, peer or _address(frame), error)
            if peer is not None:  # it may have been the answer
                self._repeats.forget(peer)
        else:
            if peer is not None:
                self._repeats.answered(peer, message)
            self._note_suffixes(envelope)  # before the redials that a greeting may cause
            if routed and sender is not None:
                self._take_routed(envelope, sender, name)
            else:
                self._restore_replaced(envelope)
                self.on_envelope(envelope)
            self._note_suffixes(envelope)  # for a link that the greeting has caused

    def _note_suffixes(self, envelope: Envelope) -> None:
        """Tell the links to the sender of a greeting whether their names may have a suffix."""
        message = envelope.message
        if isinstance(message, GREETINGS) and not self._keys.secure:
            for endpoint in (message.endpoint, *envelope.via):
                if link := self._links.get(endpoint):
                    link.greeted(suffixes=SUFFIXES in envelope.extensions)

    def _restore_replaced(self, answer: Envelope) -> None:
        """Redial a peer that has welcomed us at another endpoint than the one it advertises.

        Without a key both connections may have one name, so its ROUTER no longer reads the former.
        """
        message = answer.message
        if type(message) is Welcome and message.endpoint not in answer.via:
            link = self._links.get(message.endpoint)
            if link is not None and not self._keys.secure:
                link.redial()

    def _check_route(self, sender: ReplicaId | None, name: bytes) -> None:
        """Reject a message without a node key, unless its routing id begins with the sender's.

        Otherwise answers would go elsewhere.
        """
        if self._keys.secure:  # messages that arrived before the first key was used
            raise WireError("identity", "the connection was made without a key")
        if sender is not None and name.startswith(b"\0"):  # a name that libzmq has made up
            raise WireError("replaced", f"{sender} has a newer connection")
        if sender is None or not name.startswith(routing_id(sender)):
            raise WireError("identity", f"the connection is not that of {sender}")

    def _take_routed(self, envelope: Envelope, sender: ReplicaId, name: bytes) -> None:
        """Hand over a question, and have its answers sent over the connection on which it came.

        If another key was the first to use the sender's name, later answers go to that one.
        """
        former = self._routes.get(sender)
        if former is None and type(envelope.message) is Hello:
            # A peer has restarted. Until libzmq's next attempt, its changes could not be fetched.
            link = self._links.get(envelope.message.endpoint)
            if link is not None and link.lost and not link.shaking_hands:
                link.redial()
        self._routes[sender] = name, envelope.key
        self._routes.move_to_end(sender)
        self.on_envelope(envelope)
        if former is not None and former[1] != envelope.key:
            self._routes[sender] = former
        elif len(self._routes) > ASKERS_MAX:
            self._routes.popitem(last=False)

    def _count_read(self, role: str, name: str, frame: zmq.Frame) -> None:
        self._bound(role, name, frame, 1 + len(frame) // FLOOD_UNIT_BYTES)
        self._unfinished.read(name, descriptor_of(frame), len(frame))

    def _bound(self, role: str, name: str, frame: zmq.Frame, units: int) -> None:
        """Disconnect a peer that sends faster than this agent reads.

        The limit applies to everything read from a socket since it was last empty. The peer that
        exceeds it has sent most of that, because a ROUTER and a SUB read from all peers in turn.
        If that peer has hung up, a later connection with its descriptor is reset instead: to spare
        reused descriptors would let a flood on one of them go on.
        """
        self._unbroken[name] += units
        if self._unbroken[name] > FLOOD_MAX:
            self._unbroken[name] = 0
            self._count(role, "flood")
            if connection := TcpConnection.of(frame):
                connection.end()

    def _skip_more(
        self, role: str, name: str, frame: zmq.Frame, socket: "zmq.Socket[bytes]"
    ) -> None:
        """Read the remaining frames of a message. Many take long, so their sender is cut off."""
        parts = 1
        while frame.more:
            frame = socket.recv(zmq.NOBLOCK, copy=False)
            parts += 1
            if parts <= PARTS_MAX:
                self._count_read(role, name, frame)
            elif parts == PARTS_MAX + 1 and (connection := TcpConnection.of(frame)):
                connection.end()
                self._count(role, "flood")

    def _look_for_unfinished(self) -> None:
        for name in self._unfinished.look():
            if name == "router":
                self._router_drain.arm()
            elif link := self._links.get(name):
                link.read_soon()

    def _sources(self) -> Iterator[Source]:
        """Yield the connections on which messages can arrive."""
        for connection in self._connections.to("router"):
            yield Source("router", "router", connection)
        for descriptor in self._subscribed:
            if (peer := peer_of(descriptor)) and peer in self._publishers:
                yield Source("sub", "sub", TcpConnection(descriptor, peer))
        yield from self._dealer_sources(self._links)

    def _dealer_sources(self, links: Mapping[str, Link]) -> Iterator[Source]:
        replaced: dict[tuple[str, int], str] = {}
        known = set()
        for endpoint, link in links.items():
            if (address := link.address) is None:
                continue
            if peer_of(link.descriptor) == address:
                known.add(link.descriptor)
                yield Source("dealer", endpoint, TcpConnection(link.descriptor, address))
            elif not link.watched:
                replaced[address] = endpoint
        for descriptor in descriptors() if replaced else ():
            if descriptor not in known and (peer := peer_of(descriptor)) and peer in replaced:
                yield Source("dealer", replaced[peer], TcpConnection(descriptor, peer))

    def _on_unfinished(self, role: str, host: str) -> None:
        self._count(role, "unfinished")
        self._endless.report(
            host,
            f"closed a connection with {host}, which sends a message without an end",
            "if that host is no node of yours, block it in the firewall; else examine it",
        )

    def _refuse(self, role: str, peer: str, error: WireError) -> None:
        self._count(role, error.reason)
        if error.reason == "replaced":  # no fault of the peer, and the sync repairs the loss
            return
        if peer in self.nonsense or len(self.nonsense) < PEERS_COUNTED_MAX:
            self.nonsense[peer] += 1
        self._on_nonsense(role, peer, error)

    def _count(self, socket: str, reason: str) -> None:
        self.counters[socket, reason] += 1

    def _monitor_router(self) -> Monitor:
        failure = 0  # of a handshake; the end of its connection is the next event

        def on_event(event: int, value: int, _: str) -> None:
            nonlocal failure
            if event & ACCEPTED:
                self._connections.accepted("router", value)
            elif event & LINK_DOWN:
                self._asking.pop(value, None)  # the next connection may have this descriptor
                self._ended.add(value)
                self._router_drain.arm()  # to notice that none of its messages is left
                host = self._connections.ended("router", value)
                if refusal := refused_inbound(host, failure, self._keys.cluster[0]):
                    self._on_refused(refusal)
                failure = 0
            else:
                self._count("router", "handshake")
                failure = value

        watched = ACCEPTED | LINK_DOWN | HANDSHAKE_FAILED
        return Monitor(self._context, self._router, watched, on_event)


def _address(frame: zmq.Frame) -> str:
    """Return the address of the peer that sent the frame, without the port."""
    try:
        return str(frame.get("Peer-Address"))
    except zmq.ZMQError:  # libzmq does not know it
        return "unknown"


def _user_of(frame: zmq.Frame) -> str:
    """Return the node key of the connection on which a frame arrived; empty without a key."""
    try:
        return str(frame.get("User-Id"))
    except zmq.ZMQError:  # the connection was made without a key
        return ""


def _decoded(role: str, frame: zmq.Frame, topic: bytes = b"") -> Envelope:
    """Decode the only frame of a message, which begins with `topic`. Raises WireError."""
    if frame.more:
        raise WireError("frames", "a message has one frame")
    raw = frame.bytes
    if not raw.startswith(topic):
        raise WireError("misplaced", "a heartbeat of another cluster")
    envelope = decode(raw[len(topic) :])
    if (type(envelope.message) is Heartbeat) != (role == "sub"):
        raise WireError("misplaced", f"a {type(envelope.message).__name__} on the {role} socket")
    return envelope
