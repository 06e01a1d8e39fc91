"""A swarm whose peers run short jobs, and which further hosts join for a moment.

`python -m tests.benchmarks.kit.churn CLUSTER PEERS` runs as a swarm does, in a network namespace.
No name of a host, service, topic or user is used twice. The lines on its stdin are:

    work CHANGES         each peer makes so many changes, and holds no instance afterwards
    come HOSTS ENDPOINT  new hosts join the agent there; the answer has their services
    go                   two thirds of them leave, and the others die

The answer to the first two comes when the agent has confirmed all changes.
"""

import socket
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count

import msgpack

from discoagent.core.chain import MEMBER_KEY, Chain
from discoagent.core.entry import Cause, CauseWord, Entry, Kind
from discoagent.core.messages import (
    NO_MEMBERS,
    WIRE,
    Delta,
    DeltaMessage,
    Farewell,
    Hello,
    Message,
    Parting,
    Removal,
    Seen,
    SeenReply,
)
from discoagent.model.instance import Body, Lifetime, Owner, pack_actor, pack_owner
from discoagent.wire.codec import decode, encode
from tests.benchmarks.kit.load import record
from tests.benchmarks.kit.peer import REGISTERED, Peer, Shared
from tests.benchmarks.kit.swarm import Swarm, address, main
from tests.benchmarks.kit.zmtp import Connection

PORT = 7800
PATIENCE = 60  # seconds
JOBS_TOGETHER = 15  # in a message; so few that 10,000 changes also age the queues of libzmq
PEERS_TOGETHER = 20  # that wait for the agent; a backlog would take memory too
_jobs = count(1)


class Worker(Peer):
    """A peer that makes changes. `awaited` is the clock that the agent has yet to confirm, or 0."""

    awaited = 0

    def work(self, jobs: int) -> None:
        """Add and remove so many entries, of which every fourth is one of presence."""
        deltas = []
        for job in range(jobs):
            dot = self.clock + 2 * job + 1
            entry, cause = self._job(Kind.PRESENCE if job % 4 == 3 else Kind.SERVICE, dot)
            end = Removal(cause._replace(word=CauseWord.DEREGISTERED), dot + 1)
            deltas.append(Delta(self.replica, dot - 1, dot, {dot: (entry, cause)}, {}))
            deltas.append(Delta(self.replica, dot, dot + 1, {}, {dot: end}))
        self._send(DeltaMessage(tuple(deltas)))
        self._await(deltas[-1].until)

    def _job(self, kind: Kind, dot: int) -> tuple[Entry, Cause]:
        number, now = next(_jobs), time.time_ns() // 1_000_000
        name, usual = f"job-{number}", record(number)
        owner = Owner(number, number, "/usr/bin/python3.11", f"{name}.service")
        lifetime, stamp = Lifetime("process", number), (now, now, (self.replica.incarnation, dot))
        if kind is Kind.SERVICE:
            about = self.address, usual["port"], usual["tags"], usual["meta"]
            body = Body(*about, "passing", lifetime, *stamp).pack()
        else:
            body = msgpack.packb([f"user-{number}", usual["meta"], lifetime.packed(), *stamp])
        entry = Entry(kind, name, usual["id"], pack_owner(owner, number, (number,)), body)
        return entry, Cause(CauseWord.REGISTERED, pack_actor(owner), now)

    def _send(self, message: Message) -> None:
        assert self._dealer is not None
        self._dealer.send(encode(message, self.replica))

    def _await(self, clock: int) -> None:
        self.awaited = clock
        self._send(Seen(next(self._numbers), ((self.replica, clock),), PATIENCE * 1000))

    def _take_answer(self, connection: Connection, frame: bytes) -> None:
        super()._take_answer(connection, frame)
        answer = decode(frame).message
        if isinstance(answer, SeenReply):
            assert not answer.behind, answer
            # Not earlier: after a heartbeat that is ahead, the agent would fetch the net change.
            self.clock, self.awaited = self.awaited, 0


class Visitor(Worker):
    """A host with an instance and a presence. Its ports refuse connections once it has gone."""

    def __init__(self, shared: Shared, number: int) -> None:
        super().__init__(shared, number, address(number), PORT)
        self.listeners = [socket.create_server((self.address, it)) for it in (PORT, PORT + 1)]
        self._chain = chain = Chain(self.replica)
        chain.put(self._entry, REGISTERED)
        for kind in (Kind.PRESENCE, Kind.SERVICE):
            entry, cause = self._job(kind, chain.clock + 1)
            chain.put(entry, cause)
        self.service, self.clock, self._chain_hash = entry.name, chain.clock, chain.hash

    @property
    def delta(self) -> Delta:
        """The whole chain."""
        whole = self._chain.delta_since(0)
        assert whole is not None
        return whole

    def join(self, agent: str) -> None:
        """Greet the agent, as a host does that has the list of members from another seed."""
        host, _, port = agent.rpartition(":")
        self._agent = host, int(port)
        self._connect()
        about = self._shared.cluster, self.endpoint, WIRE, (NO_MEMBERS,), self.clock, 1
        self._send(Hello(next(self._numbers), *about))
        self._await(self.clock)
        self._keep_beating()

    def _keep_beating(self) -> None:
        if not self.is_dead:
            self.beat(self._beat + 1)
            self._shared.timers.enter(self._shared.timing.heartbeat_interval, 0, self._keep_beating)

    def _take_heartbeat(self, _: Connection, frame: bytes) -> None:
        """Ignore it: one that overtakes the Welcome would cause a second Hello."""

    def subscribed(self, connection: Connection, frame: bytes) -> None:
        """Send a heartbeat at once, because the visit may end before the next one."""
        super().subscribed(connection, frame)
        self.beat(self._beat + 1)

    def leave(self) -> None:
        """Leave the cluster."""
        self._chain.withdraw(MEMBER_KEY, Cause(CauseWord.NODE_LEFT, b"", time.time_ns() // 10**6))
        self._send(Farewell(Parting.LEAVE, self.delta))

    def die(self) -> None:
        """Close all sockets."""
        self.is_dead = True
        for listener in self.listeners:
            self._shared.poller.close(listener)
        for connection in (self._dealer, self._subscription, *self.accepted):
            if connection is not None:
                connection.close()


class Churn(Swarm):
    """The peers that stay, and the present visitors."""

    PEER = Worker
    peers: list[Worker]  # type: ignore[assignment]

    def __init__(self, cluster: str, number: int) -> None:
        super().__init__(cluster, number)
        self._numbers = count(number + 1)
        self._visitors: list[Visitor] = []

    def answer(self, line: str) -> str:
        """Return what to print for a line of stdin."""
        match line.split():
            case ["work", changes]:
                self._work(int(changes) // 2)
            case ["come", hosts, agent]:
                self._visitors = [self._come(agent) for _ in range(int(hosts))]
                self._confirm(self._visitors)
                return " ".join(it.service for it in self._visitors)
            case ["go"]:
                self._go()
        return super().answer(line)

    def _work(self, jobs: int) -> None:
        for first in range(0, len(self.peers), PEERS_TOGETHER):
            busy = self.peers[first : first + PEERS_TOGETHER]
            for done in range(0, jobs, JOBS_TOGETHER):
                for peer in busy:
                    peer.work(min(JOBS_TOGETHER, jobs - done))
                self._confirm(busy)

    def _come(self, agent: str) -> Visitor:
        visitor = Visitor(self._shared, next(self._numbers))
        self._at[visitor.address] = self._named[visitor.replica.node] = visitor
        for listener, kind in zip(visitor.listeners, (b"ROUTER", b"PUB"), strict=True):
            listener.setblocking(False)
            self._shared.poller.watch(listener.fileno(), partial(self._accept, listener, kind))
        visitor.join(agent)
        return visitor

    def _go(self) -> None:
        leaving = [it for place, it in enumerate(self._visitors) if place % 3]
        for visitor in leaving:
            visitor.leave()
        self._wait(lambda: all(it.closed for each in leaving for it in each.accepted))
        for visitor in self._visitors:
            visitor.die()
            del self._at[visitor.address], self._named[visitor.replica.node]

    def _confirm(self, peers: Sequence[Worker]) -> None:
        self._wait(lambda: not any(it.awaited for it in peers))

    def _wait(self, done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + PATIENCE
        self._serve_until(lambda: done() or time.monotonic() > deadline or not self._running)
        assert done(), "the agent has not reacted"


if __name__ == "__main__":
    main(Churn, *sys.argv[1:])
