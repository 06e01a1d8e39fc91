"""Thousands of synthetic peers in one process, so that one real agent can face a large cluster.

`python -m tests.benchmarks.kit.swarm CLUSTER PEERS [TIMING]` listens on loopback, prints the
endpoint of the first peer, and serves the requests of `SwarmProcess` until its stdin is closed.
Each peer has an address of its own in 127/8, a node key, the cluster key of the tests, and the four
connections that a real one has with the agent. It answers questions, and sends heartbeats. All
peers agree with the agent: their heartbeats repeat its digests.
"""

import ctypes
import json
import resource
import signal
import socket
import sys
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

import msgpack

from discoagent.core.messages import NO_MEMBERS as NO_LIST
from discoagent.core.messages import (
    WIRE,
    Absent,
    Digest,
    DigestReply,
    Farewell,
    Hello,
    Message,
    Probe,
    ProbeReply,
    Seen,
    SeenReply,
    SyncChunk,
    SyncRequest,
    Welcome,
)
from discoagent.wire.codec import decode, encode
from discoagent.wire.messages import _pack_members
from tests.benchmarks.kit.peer import Peer, Shared
from tests.benchmarks.kit.programs import Program, program
from tests.benchmarks.kit.restart import TIMINGS, Outcome
from tests.benchmarks.kit.zmtp import Connection, Server, metadata

FILES_PER_PEER = 5
SPARE = 500  # descriptors for all else, and for the peers that are being dialled
BACKLOG = 4096
SO_BINDTODEVICE = 25
PR_SET_PDEATHSIG = 1
NO_MEMBERS, NO_EXTENSIONS = msgpack.packb([]), msgpack.packb({})


def peers_possible() -> int:
    """Return the number of peers for which this process and its children have descriptors."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return (hard - SPARE) // FILES_PER_PEER


def address(number: int) -> str:
    """Return the address of a peer; the first has the number 1."""
    return f"127.{1 + (number >> 16)}.{number >> 8 & 255}.{number & 255}"


class Swarm:
    """All peers, their listeners and answers, and the loop that serves them."""

    PEER = Peer
    POLL = 0.01  # seconds that a turn of the loop waits at most

    def __init__(self, cluster: str, number: int, timing: str = "default") -> None:
        peers_possible()
        self._shared = shared = Shared(cluster, TIMINGS[timing])
        router, publisher = self._pair()
        port: int = router.getsockname()[1]
        self.peers = [self.PEER(shared, each, address(each), port) for each in range(1, number + 1)]
        self._at = {peer.address: peer for peer in self.peers}
        self._named = {peer.replica.node: peer for peer in self.peers}
        self._reports = {it: msgpack.packb(*_pack_members((it.report,))) for it in self.peers}
        self._running = True
        gap = shared.timing.heartbeat_interval / number
        self._due = deque((gap * at, peer) for at, peer in enumerate(self.peers))  # heartbeats
        self._began = time.monotonic()
        for listener, kind in ((router, b"ROUTER"), (publisher, b"PUB")):
            shared.poller.watch(listener.fileno(), partial(self._accept, listener, kind))

    @staticmethod
    def _pair() -> tuple[socket.socket, socket.socket]:
        """Return listeners on two neighbouring ports of all loopback addresses."""
        while True:
            first, second = socket.socket(), socket.socket()
            for listener in (first, second):
                listener.setsockopt(socket.SOL_SOCKET, SO_BINDTODEVICE, b"lo")
            first.bind(("", 0))
            try:
                second.bind(("", first.getsockname()[1] + 1))
            except OSError:
                first.close()
                second.close()
                continue
            for listener in (first, second):
                listener.listen(BACKLOG)
                listener.setblocking(False)
            return first, second

    def _accept(self, listener: socket.socket, kind: bytes) -> None:
        while True:
            try:
                end, _ = listener.accept()
            except OSError:  # none waits, or no descriptor is free before a dial has ended
                return
            peer = self._at[end.getsockname()[0]]
            if peer.is_dead:
                end.close()
                continue
            take = peer.subscribed if kind == b"PUB" else partial(self._question, peer)
            server = Server(self._shared.poller, end, metadata(kind), take)
            server.start(self._shared.server)
            peer.accepted.add(server)

    def _question(self, peer: Peer, connection: Connection, frame: bytes) -> None:
        message, sender, *_ = decode(frame)
        assert sender is not None
        if isinstance(message, Hello):
            connection.send(self._welcome(peer, message))
            peer.greeted(message, sender)
        elif isinstance(message, Farewell):
            peer.parted()
        elif (answer := self._reply(message)) is not None:
            connection.send(encode(answer, peer.replica))

    def _welcome(self, peer: Peer, hello: Hello) -> bytes:
        """Return the frame of a Welcome. The reports in it were encoded once for all peers."""
        welcome = Welcome(hello.number, self._shared.cluster, peer.endpoint, WIRE, (), 1)
        frame = encode(welcome, peer.replica)
        if NO_LIST in hello.features:  # else the digests are taken to differ, as they mostly do
            return frame
        reports = [report for it, report in self._reports.items() if it is not peer]
        members = msgpack.Packer().pack_array_header(len(reports)) + b"".join(reports)
        return frame.removesuffix(NO_MEMBERS + NO_EXTENSIONS) + members + NO_EXTENSIONS

    def _reply(self, message: Message) -> Message | None:
        match message:
            case SyncRequest():
                parts = tuple(
                    self._named[it.node].delta if it.node in self._named else Absent(it)
                    for it in (want.replica for want in message.wants)
                )
                return SyncChunk(message.number, True, parts)
            case Probe():
                known = [self._named[name] for name in message.nodes if name in self._named]
                return ProbeReply(
                    message.number, tuple(it.report for it in known if not it.is_dead)
                )
            case Digest():
                return DigestReply(message.number, ())
            case Seen():
                return SeenReply(message.number, ())
            case _:
                return None

    def answer(self, line: str) -> str:
        """Return what to print for a line of stdin."""
        match line.split():
            case ["repeat"]:
                for peer in self.peers:
                    peer.repeat()
            case ["keep", every]:
                for number, peer in enumerate(self.peers, 1):
                    if number % int(every):
                        peer.is_dead = True
                        del self._reports[peer]
            case ["silence"]:
                for connection in [end for it in self.peers if it.is_dead for end in it.accepted]:
                    connection.close()
        return json.dumps(Outcome.of([peer.view for peer in self.peers], time.monotonic()))

    def _command(self) -> None:
        if line := sys.stdin.readline():
            print(self.answer(line), flush=True)
        else:
            self._running = False

    def run(self) -> None:
        """Serve until stdin is closed."""
        self._shared.poller.watch(sys.stdin.fileno(), self._command)
        self._serve_until(lambda: not self._running)

    def _serve_until(self, done: Callable[[], bool]) -> None:
        interval, due = self._shared.timing.heartbeat_interval, self._due
        while not done():
            now = time.monotonic() - self._began
            while due[0][0] <= now:
                at, peer = due.popleft()
                due.append((at + interval, peer))
                peer.beat(round(at / interval) + 2)
            self._shared.timers.run(blocking=False)
            self._turn()
            self._shared.poller.poll(self.POLL)

    def _turn(self) -> None:
        """Do the work of a subclass, once in each turn of the loop."""


class SwarmProcess:
    """A swarm in a process of its own. `seed` is the endpoint of its first peer."""

    def __init__(self, running: Program) -> None:
        self._running = running
        self.pid, self.seed = running.pid, running.greeting

    def outcome(self) -> Outcome:
        """Return what the peers have seen of the agent's restart so far."""
        return Outcome(*json.loads(self._running.ask()))

    def repeat(self) -> None:
        """Let each peer send one further heartbeat and one change."""
        self._running.ask("repeat")

    def keep(self, every: int) -> None:
        """Let all peers but every so many die; they hang up on each new connection."""
        self._running.ask(f"keep {every}")

    def silence_the_dead(self) -> None:
        """End the agent's connections to the dead peers, and thereby their heartbeats."""
        self._running.ask("silence")


@contextmanager
def swarm(cluster: str, peers: int, timing: str = "default") -> Iterator[SwarmProcess]:
    """Run a swarm in a process of its own."""
    with program("swarm", cluster, peers, timing) as running:
        yield SwarmProcess(running)


def main(kind: type[Swarm], cluster: str, peers: str, *timing: str) -> None:
    """Run a swarm in this process."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    all_peers = kind(cluster, int(peers), *timing)
    print(all_peers.peers[0].endpoint, flush=True)
    all_peers.run()


if __name__ == "__main__":
    main(Swarm, *sys.argv[1:])
