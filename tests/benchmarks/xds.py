"""The xDS door: its memory, the delay of a change, and the CPU time that a change costs it.

An instance is registered on one agent, and the door follows another. Each stream has a connection
of its own, and asks for what a gRPC channel does. The floor of the memory is the DNS door, and
that of the delay a raw watcher on the door's agent. The floor of the CPU time is what it takes to
write the same responses to a TCP socket.

Times are medians of 30 changes, and the CPU time includes the clients' ACKs. Each change encodes
and sends the service's whole list, so its cost grows with the service.
"""

import itertools
import socket
import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack

from discoagent.doors.xds.messages import CLUSTERS, ENDPOINTS, LISTENERS
from tests.agent.harness import Cluster
from tests.benchmarks.kit import load
from tests.benchmarks.kit.processes import load_of, ran, ran_since, resident
from tests.benchmarks.kit.report import at_most, in_turns, row, times, title
from tests.doors.dns_door import DnsDoor
from tests.doors.xds.ads import Ads
from tests.doors.xds.door import XdsDoor
from tests.waiting import wait_until

SIZES = (10, 1_000, 10_000)
QUIET = 0.1  # seconds between changes, so that the door gathers none
WINDOW = 4 * 2**20  # bytes under way on a stream, as with grpcio
NUMBERS = itertools.count(1)


def main(
    *, rounds: int = 3, samples: int = 10, sizes: Sequence[int] = SIZES, streams: int = 100
) -> None:
    """Measure a service of each size with new agents and doors, and print each figure."""
    title("xds: a change in one service, from another agent to the streams")
    for size in sizes:
        with ExitStack() as stack:
            bench = Bench(stack)
            if size == sizes[0]:
                bench.memory("idle, memory", most=5)
            bench.fill(size)
            bench.connect(1)
            pair = in_turns(rounds, samples, bench.delay, bench.delay_of_a_watcher)
            goals = [at_most("p50", pair.figure.p50, 10, " ms")] if size <= 1_000 else []
            times(f"{size:,} instances, register -> response", pair, *goals)
            for count in (1, streams):
                bench.connect(count)
                pair = in_turns(rounds, samples, bench.cost, bench.cost_of_writing)
                goals = [at_most("p50", pair.figure.p50, 100, " ms")] if size <= 1_000 else []
                times(f"{size:,} instances, CPU time, streams: {count}", pair, *goals)
            bench.memory(f"{size:,} instances, memory, streams: {streams}")


class Bench:
    """Two agents, both doors, and streams for the service `web`."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        cluster = stack.enter_context(Cluster("far", "near"))
        self._near = cluster["near"]
        self._asker = stack.enter_context(load.Bare(cluster["far"].socket))
        self._watcher = stack.enter_context(load.Watcher(self._near, "probe"))
        self._door = stack.enter_context(XdsDoor(self._near.socket)).ready()
        self._dns = stack.enter_context(DnsDoor(self._near.socket)).ready()
        self._streams: list[Ads] = []
        self._response = b""

    def fill(self, size: int) -> None:
        """Register the instances, and wait until the door has them."""
        for answer in self._asker.pipeline([_registration("web", it)[0] for it in range(size)]):
            load.done(answer)

        def listed() -> int:
            with self._door.client() as client:
                return len(client.ask(ENDPOINTS, "web").endpoints("web"))

        wait_until(lambda: listed() == size)

    def connect(self, count: int) -> None:
        """Open streams until there are so many."""
        while len(self._streams) < count:
            client = self._stack.enter_context(self._door.client())
            for stream in (None, client.stream):
                client.http2.increment_flow_control_window(WINDOW, stream)
            for kind in (LISTENERS, CLUSTERS, ENDPOINTS):
                self._response = client.ask(kind, "web").data
            self._streams.append(client)

    def memory(self, figure: str, most: float | None = None) -> None:
        """Print the resident memory of both doors; `most` is the goal for the difference."""
        ours, floor = (resident(it.process.pid) / 2**20 for it in (self._door, self._dns))
        goals = [] if most is None else [at_most("more", ours - floor, most, " MiB")]
        row(figure, f"{ours:.1f} MiB", f"{floor:.1f} MiB", *goals, ratio=ours / floor)

    def delay(self) -> float:
        """Give an instance a new address; return the milliseconds until all streams have it."""
        frame, address = _registration("web", 0)
        load.pause(QUIET)
        began = time.perf_counter()
        self._asker.send(frame)
        responses = [it.receive(ack=False) for it in self._streams]
        seconds = time.perf_counter() - began
        load.done(self._asker.receive())
        for stream, response in zip(self._streams, responses, strict=True):
            assert address.encode() in response.data
            stream.ack(response)
        return seconds * 1_000

    def delay_of_a_watcher(self) -> float:
        """Return the same for a raw watcher of another service."""
        frame, _ = _registration("probe", -1)
        load.pause(QUIET)
        began = time.perf_counter()
        self._asker.send(frame)
        while not self._watcher.batch():
            pass
        seconds = time.perf_counter() - began
        load.done(self._asker.receive())
        return seconds * 1_000

    def cost(self) -> float:
        """Return the milliseconds for which the door runs for a change, with the ACKs."""
        pid = self._door.process.pid
        before = ran(pid)
        self.delay()
        wait_until(lambda: load_of([pid], 0.02) < 1)
        return ran_since(pid, before) * 1_000

    def cost_of_writing(self) -> float:
        """Return the milliseconds for which a thread runs to send a response for each stream."""
        with (
            socket.create_server(("127.0.0.1", 0)) as server,
            socket.create_connection(server.getsockname()) as writer,
            server.accept()[0] as reader,
        ):
            reading = threading.Thread(target=_discard, args=(reader,))
            reading.start()
            writer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            before = time.thread_time()
            for _ in self._streams:
                writer.sendall(self._response)
            seconds = time.thread_time() - before
            writer.shutdown(socket.SHUT_WR)
            reading.join()
        return seconds * 1_000


def _discard(reader: socket.socket) -> None:
    while reader.recv(2**16):
        pass


def _registration(service: str, number: int) -> tuple[bytes, str]:
    """Return a request that registers an instance at a new address, and that address."""
    address = socket.inet_ntoa((10 << 24 | next(NUMBERS)).to_bytes(4))
    record = load.record(number, service) | {"address": address}
    return load.request(1, "register", **record), address
