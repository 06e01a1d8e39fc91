"""The latency from a registration on one agent to a watcher on another.

One at a time after quiet, from the application's send to the watcher's receipt; beside the bare
ZeroMQ chain (client -> ROUTER -> DEALER -> ROUTER -> ROUTER -> client) without any logic. Then the
same with half a millisecond between two changes, and with 100,000 entries resident on every agent.
The first row is the chain with the essential work of a registration, in a straight loop at each
end: no agent can be faster.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from tests.agent.harness import Cluster
from tests.benchmarks.kit import bare, load
from tests.benchmarks.kit.report import Pair, at_most, in_turns, times, title

ROUNDS = 5
SAMPLES = 200
RESIDENT = 100_000
QUIET, BUSY = 0.01, 0.0005  # seconds before each change


class Way(NamedTuple):
    """A way from an application to a watcher.

    `send` returns when a request has arrived; `after` does what the next one needs, untimed.
    """

    send: Callable[[bytes], None]
    after: Callable[[], object]


def main(*, rounds: int = ROUNDS, samples: int = SAMPLES, resident: int = RESIDENT) -> None:
    """Measure, and print each figure beside its floor."""
    title("propagation: register on agent a -> raw watcher on agent b, one at a time after quiet")
    with (
        Cluster("a", "b", "c") as cluster,
        bare_chain(cluster, "front", "back") as floor,
        bare_chain(cluster, "registrar", "replica") as essential,
        through_agents(cluster) as way,
    ):
        times("the essential work alone", measured(essential, floor, rounds, samples))
        _print("nothing else resident", measured(way, floor, rounds, samples))
        _print("the same, 0.5 ms apart", measured(way, floor, rounds, samples, BUSY), 2)
        with load.fill(cluster["a"], resident):
            load.until_held(list(cluster.agents.values()), resident)
        _print(f"{resident} entries resident", measured(way, floor, rounds, samples))


def _print(figure: str, pair: Pair, goal: float = 2.5) -> None:
    times(
        figure,
        pair,
        at_most("p50", pair.ratio, goal, "x floor"),
        at_most("p99", pair.figure.p99, 3, " ms"),
    )


@contextmanager
def through_agents(cluster: Cluster) -> Iterator[Way]:
    """Yield the way of a registration on agent a to a watcher of agent b."""
    with (
        load.Bare(cluster["a"].socket) as asker,
        load.Watcher(cluster["b"], "probe") as watcher,
    ):

        def register(frame: bytes) -> None:
            asker.send(frame)
            watcher.receive()

        def after() -> None:
            load.done(asker.receive())
            watcher.send(load.request(2, "more", watch=1, batches=1))

        yield Way(register, after)


@contextmanager
def bare_chain(cluster: Cluster, first: str, second: str) -> Iterator[Way]:
    """Yield the same way through two of the bare programs."""
    with (
        bare.chain(cluster.directory, first, second) as (near, far),
        load.Bare(near) as speaker,
        load.Bare(far) as listener,
    ):
        listener.send(b"watch")

        def forward(frame: bytes) -> None:
            speaker.send(frame)
            listener.receive()

        yield Way(forward, speaker.receive if first == "registrar" else lambda: None)


def measured(figure: Way, floor: Way, rounds: int, samples: int, quiet: float = QUIET) -> Pair:
    """Measure both by turns."""
    numbers = iter(range(time.monotonic_ns(), 1 << 63))

    def timed(way: Way) -> Callable[[], float]:
        def once() -> float:
            frame = load.registrations(1, next(numbers), "probe")[0]
            load.pause(quiet)
            began = time.perf_counter()
            way.send(frame)
            taken = (time.perf_counter() - began) * 1000
            way.after()
            return taken

        return once

    ways = timed(figure), timed(floor)
    for warm_up in ways * 5:
        warm_up()
    return in_turns(rounds, samples, *ways)
