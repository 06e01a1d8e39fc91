"""A swarm with steady presence changes. `steady.py` lists its commands.

`python -m tests.benchmarks.kit.busy_swarm CLUSTER HOSTS USERS INSTANCES batched|unbatched`. Each
host has a real `Chain`, from which its pushes, heartbeats and answers to sync requests come.
"""

import gc
import json
import random
import sys
import time
from collections import Counter, deque
from dataclasses import replace
from math import inf

import msgpack

from discoagent.core.batching import PresenceBatching
from discoagent.core.chain import Chain
from discoagent.core.digest import Digests
from discoagent.core.entry import Cause, CauseWord, Entry, Kind
from discoagent.core.messages import (
    DeltaMessage,
    Digest,
    DigestReply,
    Heartbeat,
    MemberReport,
    Message,
    SyncChunk,
    SyncRequest,
)
from discoagent.core.sync import _serve
from discoagent.model.instance import Body, Lifetime, Owner, pack_actor, pack_owner
from discoagent.wire.codec import encode
from tests.benchmarks.kit.load import record
from tests.benchmarks.kit.peer import REGISTERED, Peer, Shared, _heartbeat_of
from tests.benchmarks.kit.steady import JOIN, POLL, PROBE, PROBE_GAP, TOPICS, Pace
from tests.benchmarks.kit.swarm import Swarm, main
from tests.benchmarks.kit.zmtp import Connection

PID = 1_000
SERVER = Owner(PID, PID, "/usr/bin/python3.11", "chat.service")
OWNER, ACTOR = pack_owner(SERVER, PID, (PID,)), pack_actor(SERVER)
LIFETIME = Lifetime("process", PID)
USUAL = record(0)

# All hosts would hear the same pushes. Tracking them once avoids quadratic work.
_pushes = PresenceBatching()
_digests = Digests()


class HostBatching(PresenceBatching):
    """The product's rule, with one count of busy hosts for the whole swarm."""

    def pause(self, now: float) -> float:
        """Return the pause for that count."""
        return _pushes.pause(now)


class BusyHost(Peer):
    """A host whose users join and leave. `clock` is that of its last push."""

    batches = False

    def __init__(self, shared: Shared, number: int, address: str, port: int) -> None:
        super().__init__(shared, number, address, port)
        self.chain = Chain(self.replica)
        self.chain.put(self._entry, REGISTERED)
        self.chain.deltas_after(0)  # ends the segment, so that the next push has all later steps
        self._batching = HostBatching()
        self._online: deque[Entry] = deque()
        self._leaves_next = bool(number % 2)
        self._has_presence = False  # among the unpushed steps
        self._timer_at = inf

    @property
    def report(self) -> MemberReport:
        """The report of another peer on this one."""
        return replace(super().report, beat=self._beat)

    @property
    def is_connected(self) -> bool:
        """True if pushes and heartbeats can pass. The agent may fetch a chain before that."""
        ends = self._dealer, self._subscriber, self._subscription
        return all(it is not None and not it.closed and it._early is None for it in ends)

    def add(self, kind: Kind, name: str, label: str) -> Entry:
        """Add an instance with this id, or a presence meta with this key."""
        now, dot = time.time_ns() // 1_000_000, self.chain.clock + 1
        stamp = now, now, (self.replica.incarnation, dot)
        if kind is Kind.SERVICE:
            about = self.address, USUAL["port"], USUAL["tags"], USUAL["meta"]
            body = Body(*about, "passing", LIFETIME, *stamp).pack()
        else:
            body = msgpack.packb([label, USUAL["meta"], LIFETIME.packed(), *stamp])
        entry, cause = Entry(kind, name, label, OWNER, body), Cause(REGISTERED.word, ACTOR, now)
        self.chain.put(entry, cause)
        self._stepped(entry, cause)
        return entry

    def join(self, topic: str) -> None:
        """Add a new user."""
        user = f"{self.replica.node}-{self.chain.clock}"
        self._online.append(self.add(Kind.PRESENCE, topic, user))

    def change(self, topic: str) -> None:
        """Alternate between a join to this topic and the leave of the oldest user."""
        if self._leaves_next:
            entry = self._online.popleft()
            cause = Cause(CauseWord.DEREGISTERED, ACTOR, time.time_ns() // 1_000_000)
            self.chain.withdraw(entry.key, cause)
            self._stepped(entry, cause)
        else:
            self.join(topic)
        self._leaves_next = not self._leaves_next

    def _stepped(self, entry: Entry, cause: Cause) -> None:
        self._has_presence |= entry.kind is Kind.PRESENCE
        if self.batches:
            self._batching.stepped(entry, cause)

    def push(self) -> None:
        """Push the new steps, as soon as the batching rule allows."""
        now, unpushed = time.monotonic(), self.chain.clock - self.clock
        if not unpushed:
            return
        if delay := self._batching.delay(unpushed, now):
            if not now < self._timer_at < inf:
                self._timer_at = now + delay
                self._shared.timers.enterabs(self._timer_at, 0, self.push)
            return
        for deltas in self.chain.deltas_after(self.clock):
            if self._dealer is not None:
                self._dealer.send(encode(DeltaMessage(deltas), self.replica))
        if self._has_presence:
            _pushes.heard(self.replica.node, now)
        self._batching.pushed(now)
        self.clock, self._has_presence = self.chain.clock, False
        _digests.count(self.replica.node, self._hash, self.replica.incarnation, self.clock)

    def beat(self, beat: int) -> None:
        """Release the batch, and send a heartbeat with the true clock, hash and digests."""
        self._beat = beat
        self._batching.release()
        self.push()
        if self._subscriber is not None:
            state = self.clock, _digests.set, _digests.vector, self.chain.hash
            heartbeat = Heartbeat(self._hash, self.replica.incarnation, beat, *state)
            self._subscriber.send(self._shared.topic + encode(heartbeat, None))

    def _take_heartbeat(self, connection: Connection, frame: bytes) -> None:
        super()._take_heartbeat(connection, frame)
        heard = _heartbeat_of(frame)
        _digests.count("the agent", heard.node_hash, heard.incarnation, heard.clock)


class BusySwarm(Swarm):
    """Spreads the changes over its hosts at random."""

    PEER = BusyHost
    POLL = POLL
    peers: list[BusyHost]  # type: ignore[assignment]

    def __init__(self, cluster: str, hosts: int, users: str, instances: str, mode: str) -> None:
        super().__init__(cluster, hosts)
        self._pace, self._random = Pace(), random.Random(0)
        self._received: Counter[str] = Counter()
        self._chains = {it.replica: it.chain for it in self.peers}
        for number in range(int(users)):
            self.peers[number % hosts].join(self._random.choice(TOPICS))
        for number in range(int(instances)):
            usual = record(number)
            self.peers[number % hosts].add(Kind.SERVICE, usual["service"], usual["id"])
        for host in self.peers:
            host.push()
            host.batches = mode == "batched"

    def answer(self, line: str) -> str:
        """Return what to print for a line of stdin."""
        match line.split():
            case ["rate", rate]:
                self._pace.set(float(rate))
            case ["probe", kind, count, hosts]:
                for number in range(int(count)):
                    host = self._random.choice(self.peers[: int(hosts)])
                    self._shared.timers.enter((number + 1) * PROBE_GAP, 0, _probe, (host, kind))
            case ["entries"]:
                live = ((it, host.replica.node) for host in self.peers for it in host.chain)
                shown = (each for each in live if each[0].shown and each[0].name != PROBE)
                return json.dumps([f"{it.name} {it.id} {node}" for it, node in shown])
            case ["received", name]:
                return json.dumps(self._received[name])
            case ["agreed"]:
                pushed = all(it.is_connected and it.clock == it.chain.clock for it in self.peers)
                same = self._shared.digests == (_digests.set, _digests.vector)
                return json.dumps(pushed and same)
        return json.dumps(self._pace.made)

    def _turn(self) -> None:
        for _ in self._pace.take():
            host = self._random.choice(self.peers)
            host.change(self._random.choice(TOPICS))
            host.push()

    def _reply(self, message: Message) -> Message | None:
        self._received[type(message).__name__] += 1
        match message:
            case SyncRequest():
                parts = (
                    it for want in message.wants for it in _serve(self._chains[want.replica], want)
                )
                return SyncChunk(message.number, True, tuple(parts))
            case Digest():
                return DigestReply(message.number, tuple(it.report for it in self.peers))
            case _:
                return super()._reply(message)


def _probe(host: BusyHost, kind: str) -> None:
    host.add(Kind.PRESENCE if kind == JOIN else Kind.SERVICE, PROBE, str(time.monotonic_ns()))
    host.push()


if __name__ == "__main__":
    gc.disable()  # a collection of all rings would stall every host at once
    main(BusySwarm, *sys.argv[1:])
