"""The latency from a registration on one agent to a watcher on another, and its floor.

The floor is the bare ZeroMQ chain: client -> ROUTER -> DEALER -> ROUTER -> ROUTER -> client.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from tests.agent.harness import Cluster
from tests.benchmarks.kit import bare, load
from tests.benchmarks.kit.report import Pair, in_turns

QUIET = 0.01  # seconds before each change


class Way(NamedTuple):
    """A way from an application to a watcher.

    `send` returns when a request has arrived; `after` does what the next one needs, untimed.
    """

    send: Callable[[bytes], None]
    after: Callable[[], object]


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
def bare_chain(cluster: Cluster) -> Iterator[Way]:
    """Yield the same way through two of the bare programs."""
    with (
        bare.chain(cluster.directory) as (near, far),
        load.Bare(near) as speaker,
        load.Bare(far) as listener,
    ):
        listener.send(b"watch")

        def forward(frame: bytes) -> None:
            speaker.send(frame)
            listener.receive()

        yield Way(forward, lambda: None)


def measured(figure: Way, floor: Way, rounds: int, samples: int) -> Pair:
    """Measure both by turns."""
    numbers = iter(range(time.monotonic_ns(), 1 << 63))

    def timed(way: Way) -> Callable[[], float]:
        def once() -> float:
            frame = load.registrations(1, next(numbers), "probe")[0]
            load.pause(QUIET)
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
