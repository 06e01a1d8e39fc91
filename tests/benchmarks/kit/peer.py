"""One synthetic peer: its identity, and its connections to the agent, also across a restart."""

import contextlib
import os
import sched
import socket
import time
from collections.abc import Callable
from functools import lru_cache, partial
from itertools import count
from weakref import WeakSet

import msgpack

from discoagent.core.chain import Chain
from discoagent.core.digest import name_hash
from discoagent.core.entry import Cause, Entry, MemberRecord, ReplicaId
from discoagent.core.greeter import GREETING_TIMEOUT
from discoagent.core.limits import KEY_BYTES
from discoagent.core.membership import member_entry
from discoagent.core.messages import (
    WIRE,
    Delta,
    DeltaMessage,
    Heartbeat,
    Hello,
    MemberReport,
    Probe,
    Standing,
    SyncRequest,
    Want,
)
from discoagent.core.timing import Timing
from discoagent.mesh.curve import _server_secret
from discoagent.mesh.sockets import routing_id
from discoagent.wire.codec import TOPIC_BYTES, decode, encode, topic
from discoagent.wire.messages import Number
from tests.agent.keyed import KEY
from tests.benchmarks.kit.restart import View
from tests.benchmarks.kit.zmtp import Client, Connection, KeyPair, Poller, metadata

DIAL_INTERVAL = 1.0
REGISTERED = Cause("registered", b"", 0)
HEAD_BYTES = 256  # hold the kind and the sender of a message


class Shared:
    """What all peers of a swarm have in common."""

    def __init__(self, cluster: str, timing: Timing) -> None:
        self.cluster = cluster
        self.timing = timing
        self.topic = topic(cluster)
        self.server = KeyPair.of(_server_secret(KEY))
        self.poller = Poller()
        self.timers = sched.scheduler(time.monotonic, lambda _: None)
        self.digests = (0, 0)  # of the agent's last heartbeat


@lru_cache(maxsize=16)  # all peers get the same ones
def _heartbeat_of(frame: bytes) -> Heartbeat:
    heartbeat = decode(frame[TOPIC_BYTES:]).message
    assert isinstance(heartbeat, Heartbeat)
    return heartbeat


class Peer:
    """One synthetic node: its replica, and a chain with nothing but the member record."""

    def __init__(self, shared: Shared, number: int, address: str, port: int) -> None:
        self.address = address
        self.endpoint = f"{address}:{port}"
        self.replica = ReplicaId(f"peer-{number}", time.time_ns() // 1000)
        self.view = View(shared.timing)
        self.is_dead = False
        self.clock = 1
        self.accepted: WeakSet[Connection] = WeakSet()  # the connections that the agent has made
        self._shared = shared
        self._beat = 0
        self._key = KeyPair.of(os.urandom(KEY_BYTES))
        record = MemberRecord(self.endpoint, "0", settled=True, keys=(KEY.fingerprint,))
        self._entry: Entry = member_entry(record)
        chain = Chain(self.replica)
        chain.put(self._entry, REGISTERED)
        self._chain_hash = chain.hash
        self._hash = name_hash(self.replica.node)
        self._numbers = count(1)
        self._agent = ("", 0)
        self._subscriber: Connection | None = None  # the agent's
        self._dealer: Client | None = None
        self._subscription: Client | None = None
        self._dial: socket.socket | None = None
        self._dials = False  # a call of `_dial_again` is due
        self._hello_at = -GREETING_TIMEOUT

    @property
    def report(self) -> MemberReport:
        """The report of another peer on this one."""
        return MemberReport(self.replica, self.endpoint, self.clock, Standing.ALIVE, 100, 1)

    @property
    def delta(self) -> Delta:
        """The whole chain."""
        return Delta(self.replica, 0, self.clock, {1: (self._entry, REGISTERED)}, {})

    def subscribed(self, connection: Connection, _: bytes) -> None:
        """Send heartbeats over this connection from now on."""
        self._subscriber = connection

    def beat(self, beat: int) -> None:
        """Send a heartbeat, if the agent has subscribed."""
        self._beat = beat
        if self._subscriber is not None and not self._subscriber.closed:
            incarnation, digests = self.replica.incarnation, self._shared.digests
            mine = Heartbeat(self._hash, incarnation, beat, self.clock, *digests, self._chain_hash)
            self._subscriber.send(self._shared.topic + encode(mine, None))

    def repeat(self) -> None:
        """Send the last heartbeat and the chain again, which changes nothing but the queues."""
        self.beat(self._beat)
        if self._dealer is not None and not self._dealer.closed:
            self._dealer.send(encode(DeltaMessage((self.delta,)), self.replica))

    def greeted(self, hello: Hello, sender: ReplicaId) -> None:
        """Connect to an incarnation of the agent at its first Hello, and fetch its chain."""
        if self.view.greeted(sender.incarnation, time.monotonic()):
            host, _, port = hello.endpoint.rpartition(":")
            self._agent = host, int(port)
            self._connect()
            assert self._dealer is not None
            request = SyncRequest(next(self._numbers), (Want(sender, 0),))
            self._dealer.send(encode(request, self.replica))

    def parted(self) -> None:
        """Close both connections after a Farewell, and dial until the agent is back."""
        for connection in (self._dealer, self._subscription):
            if connection is not None:
                connection.close()
        self.view.stopped(time.monotonic())
        self._dial_later()

    def _connect(self) -> None:
        """Make those of the two connections that are missing."""
        if self._dealer is None or self._dealer.closed:
            about = metadata(b"DEALER", routing_id(self.replica))
            self._dealer = self._client(0, about, self._take_answer)
            self._dealer.send(encode(Probe(next(self._numbers), ()), self.replica))
        if self._subscription is None or self._subscription.closed:
            self._subscription = self._client(1, metadata(b"SUB"), self._take_heartbeat)
            self._subscription.send(b"\1" + self._shared.topic)
        self._dial_later()

    def _client(self, port: int, about: bytes, take: Callable[[Connection, bytes], None]) -> Client:
        client = Client(self._shared.poller, self._socket(port), about, take, self._lost)
        client.start(self._key, self._shared.server.public)
        return client

    def _socket(self, port: int) -> socket.socket:
        """Begin to connect to the agent's first (0) or second (1) port."""
        end = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        end.bind((self.address, 0))
        end.connect_ex((self._agent[0], self._agent[1] + port))
        return end

    def _lost(self) -> None:
        self.view.stopped(time.monotonic())
        self._dial_later()

    def _dial_later(self) -> None:
        if not self._dials:
            self._dials = True
            self._shared.timers.enter(DIAL_INTERVAL, 0, self._dial_again)

    def _dial_again(self) -> None:
        """Dial while a connection is missing. Give up attempts for which the agent had no room."""
        self._dials = False
        if self._dial is not None:
            self._shared.poller.close(self._dial)
        if self.is_dead:
            return
        both = [it for it in (self._dealer, self._subscription) if it is not None]
        for connection in both:
            if not connection.accepted:
                connection.close()
        if any(it.closed for it in both):
            self._dial = dial = self._socket(0)
            self._shared.poller.watch(dial.fileno(), partial(self._dialled, dial), write=True)
            self._dial_later()

    def _dialled(self, dial: socket.socket) -> None:
        poller = self._shared.poller
        if dial.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            poller.close(dial)
            return

        def read() -> None:
            with contextlib.suppress(OSError):
                dial.recv(1)
            poller.close(dial)

        poller.watch(dial.fileno(), read)
        self._connect()

    def _take_answer(self, _: Connection, frame: bytes) -> None:
        """Note a Welcome. Its members are not decoded: that would take a real peer's whole time."""
        head = msgpack.Unpacker(read_size=HEAD_BYTES)
        head.feed(frame[:HEAD_BYTES])
        head.read_array_header()
        _version, kind, sender = next(head), next(head), next(head)
        if kind == Number.WELCOME:
            self.view.greeted(sender[1], time.monotonic())

    def _take_heartbeat(self, _: Connection, frame: bytes) -> None:
        heartbeat, now, shared = _heartbeat_of(frame), time.monotonic(), self._shared
        self.view.beat(heartbeat.incarnation, now)
        unknown = heartbeat.incarnation > self.view.incarnation
        if unknown and now - self._hello_at >= GREETING_TIMEOUT and self._dealer is not None:
            self._hello_at = now
            # The set of a real peer has the former incarnation, so it gets the list of members.
            hello = Hello(next(self._numbers), shared.cluster, self.endpoint, WIRE, (), 1, 1)
            self._dealer.send(encode(hello, self.replica))
        shared.digests = heartbeat.set_digest, heartbeat.vector_digest
