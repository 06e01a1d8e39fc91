"""Messages on topics beside Redis, each with its Python client and a listener in another process.

The latency of one message after quiet, and the rate of a plain loop of 100-byte messages until the
listener has all: between two agents, and within one. The floor is one Redis server. Then the time
of a registration while another user floods the agents with messages; its floor is a flood of
queries. Last, a message to 10,000 listeners. Needs redis-server and `pip install redis hiredis`.
"""

import asyncio
import itertools
import json
import multiprocessing
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from typing import Any, NamedTuple

from discoagent import Disco
from discoagent.aio import AsyncDisco
from tests.agent.harness import Cluster
from tests.benchmarks import flood
from tests.benchmarks.kit import load
from tests.benchmarks.kit.processes import resident
from tests.benchmarks.kit.report import Pair, Rounds, at_least, at_most, row, timed, times, title
from tests.ports import free_port
from tests.processes import Running
from tests.waiting import wait_until

TOPIC = "bench"
QUIET = 0.01  # seconds before each message
Payload = dict[str, Any]


class System(NamedTuple):
    """`listen` returns the payloads from now on; it runs in the listener's process."""

    send: Callable[[Payload], object]
    listen: Callable[[], Iterator[Payload]]


def main(
    *,
    rounds: int = 5,
    samples: int = 200,
    loop: int = 20_000,
    listeners: int = 10_000,
    sizes: Sequence[int] = (100, 16_000),
) -> None:
    """Measure, and print each figure beside its floor."""
    title("broadcasts: beside one Redis server, with both Python clients")
    with Cluster("a", "b", settings={"socket_mode": "0666"}) as cluster:
        if shutil.which("redis-server") and find_spec("redis"):
            with _redis(cluster) as floor, Disco(cluster["a"].socket) as disco:
                for words, node in (("two agents", "b"), ("one agent", "a")):
                    ours = _agents(disco, cluster[node].socket)
                    _latency(words, ours, floor, rounds, samples)
                    _rate(words, ours, floor, rounds, loop)
        else:
            row("beside Redis", "redis is not installed")
        _floods(cluster, rounds, samples, sizes)
        asyncio.run(_many_listeners(cluster, listeners, rounds))


def _agents(disco: Disco, socket: str) -> System:
    def listen() -> Iterator[Payload]:
        messages = Disco(socket).listen(TOPIC)
        return (it.payload if it.kind == "message" else {"missed": it.cause} for it in messages)

    return System(partial(disco.broadcast, TOPIC, "event"), listen)


@contextmanager
def _redis(cluster: Cluster) -> Iterator[System]:
    import redis

    port = free_port()
    server = ["redis-server", "--save", "", "--bind", "127.0.0.1", "--port", str(port)]

    def listen() -> Iterator[Payload]:
        channel = redis.Redis("127.0.0.1", port).pubsub()
        channel.subscribe(TOPIC)
        channel.get_message(timeout=None)
        return (json.loads(it["data"]) for it in channel.listen())

    with Running([*server, "--dir", str(cluster.directory)]) as running:
        running.line("Ready to accept")
        with redis.Redis("127.0.0.1", port) as client:
            yield System(lambda payload: client.publish(TOPIC, json.dumps(payload)), listen)


def _payload() -> Payload:
    return {"at": time.monotonic_ns(), "text": "x" * 70}


@contextmanager
def _listening(system: System, count: int | None) -> Iterator[Callable[[], list[float]]]:
    """Yield a function that waits until `count` messages have arrived, and returns their times."""
    context = multiprocessing.get_context("fork")
    ours, theirs = context.Pipe()

    def listen() -> None:
        payloads = system.listen()
        theirs.send(None)
        while count is None:
            next(payloads)
        taken = itertools.islice(payloads, count)
        theirs.send([(time.monotonic_ns() - it["at"]) / 1e6 for it in taken])

    process = context.Process(target=listen)
    process.start()
    theirs.close()
    try:
        ours.recv()
        yield ours.recv
    finally:
        process.kill()
        process.join()


def _latency(words: str, ours: System, floor: System, rounds: int, samples: int) -> None:
    pair = Pair(Rounds(), Rounds())
    for _ in range(rounds):
        with _listening(ours, samples) as figure, _listening(floor, samples) as beside:
            for _, system in itertools.product(range(samples), (ours, floor)):
                load.pause(QUIET)
                system.send(_payload())
            pair.figure.rounds.append(figure())
            pair.floor.rounds.append(beside())
    times(f"latency, {words}", pair, at_most("p50", pair.ratio, 3, "x Redis"))


def _rate(words: str, ours: System, floor: System, rounds: int, count: int) -> None:
    pair = Pair(Rounds(), Rounds())
    for _, (system, rates) in itertools.product(
        range(rounds), zip((ours, floor), pair, strict=True)
    ):
        with _listening(system, count) as arrived:
            began = time.perf_counter()
            for _ in range(count):
                system.send(_payload())
            arrived()
            rates.rounds.append([count / (time.perf_counter() - began)])
    measured, beside = (f"{it.p50:,.0f}/s" for it in pair)
    goal = at_least("rate", pair.ratio, 0.25, "x Redis")
    row(f"a plain loop, {words}", measured, beside, goal, ratio=pair.ratio)


def _floods(cluster: Cluster, rounds: int, samples: int, sizes: Sequence[int]) -> None:
    """The messages come from agent a, and each agent has a listener."""
    query = load.request(1, "list", services=["none"])
    numbers = itertools.count()

    def register(asker: load.Bare, into: Rounds) -> None:
        ask = timed(lambda: asker.ask(load.registrations(1, next(numbers))[0]))
        into.rounds.append([ask() for _ in range(samples)])

    with ExitStack() as stack:
        disco = stack.enter_context(Disco(cluster["a"].socket))
        for agent in cluster.agents.values():
            stack.enter_context(_listening(_agents(disco, agent.socket), None))
        for size, node in itertools.product(sizes, "ab"):
            message = load.request(1, "broadcast", topic=TOPIC, event="e", payload={"": "x" * size})
            pair = Pair(Rounds(), Rounds())
            with load.Bare(cluster[node].socket) as asker:
                for _ in range(rounds):
                    with flood.flooding(cluster[node], query):
                        register(asker, pair.floor)
                    with flood.flooding(cluster["a"], message):
                        register(asker, pair.figure)
            where = "sender" if node == "a" else "receiver"
            goal = at_most("p50", pair.ratio, 2, "x")
            times(f"register at the {where}, {size:,}-byte flood", pair, goal)


async def _many_listeners(cluster: Cluster, count: int, rounds: int) -> None:
    agent = cluster["b"]
    async with AsyncDisco(cluster["a"].socket) as sender, AsyncDisco(agent.socket) as disco:
        before = resident(agent.pid)
        listeners = [await disco.listen("many") for _ in range(count)]
        grown = resident(agent.pid) - before
        taken = []
        with _pinging(agent.socket) as longest:
            for _ in range(rounds):
                began = time.perf_counter()
                await sender.broadcast("many", "event", _payload())
                for listener in listeners:
                    await anext(listener)
                taken.append(time.perf_counter() - began)
            slowest = longest()
    row(f"a message to {count:,} listeners", f"{sorted(taken)[rounds // 2] * 1000:.0f} ms")
    row("the slowest ping meanwhile", f"{slowest:.1f} ms")
    row("memory of a listener", f"{grown / count:.0f} B")


@contextmanager
def _pinging(socket: str) -> Iterator[Callable[[], float]]:
    """Yield a function that returns the longest time of another process's pings so far."""
    context = multiprocessing.get_context("fork")
    longest = context.Value("d", 0.0, lock=False)

    def ping() -> None:
        disco = Disco(socket)
        disco.ping()
        while True:
            longest.value = max(longest.value, disco.ping()["ms"])
            load.pause(0.001)

    process = context.Process(target=ping)
    process.start()
    try:
        wait_until(lambda: longest.value)
        yield lambda: longest.value
    finally:
        process.kill()
        process.join()
