"""What bad input on a gateway's port costs its own clients, and what a new WAN key costs a watcher.

Another process sends each kind again and again, while a client asks the gateway for 20 local
instances; the floor is the same query before. Then both datacenters rotate the key, and a change
follows each reload at once; its floor is a change without a reload.
"""

import time
from collections.abc import Callable
from functools import partial
from itertools import count, product

from discoagent.model.cluster_key import ClusterKey
from tests.agent.sites import Sites
from tests.benchmarks.kit import load
from tests.benchmarks.kit.programs import program
from tests.benchmarks.kit.report import Pair, Rounds, row, timed, times, title
from tests.benchmarks.kit.wan_abuse import KINDS

SECONDS = 5.0  # for each kind
ROTATIONS = 3
BETWEEN = 0.002  # seconds between two queries
SETTLE = 0.2  # seconds after which a reload has no effect any more


def main(*, seconds: float = SECONDS, rotations: int = ROTATIONS) -> None:
    """Measure, and print each figure beside its floor."""
    title("wan_port: a local query of a gateway under bad input, and a rotation")
    with Sites("east", "west") as sites:
        _bad_input(sites, seconds)
        _rotation(sites, rotations)


def _sampled(measure: Callable[[], float], seconds: float) -> Rounds:
    rounds, until = Rounds(), time.monotonic() + seconds
    rounds.begin()
    while not rounds.count or time.monotonic() < until:
        rounds.add(measure())
        load.pause(BETWEEN)
    return rounds


def _bad_input(sites: Sites, seconds: float) -> None:
    gateway, port = sites["west"]["g1"], sites.settings["west", "g1"]["gateway"]["listen"]
    with (
        load.fill(gateway, 20, "web") as client,
        program("wan_abuse", port, sites.key_file("west")) as sender,
    ):
        query = timed(partial(load.rows, client))
        floor, before = _sampled(query, seconds), gateway.peak_kb
        for kind in KINDS:
            sender.ask(kind)
            disturbed = _sampled(query, seconds)
            assert int(sender.ask()) > 0
            times(kind, Pair(disturbed, floor))
    peak = gateway.peak_kb
    row("peak memory", f"{peak / 1024:.0f} MiB", f"{before / 1024:.0f} MiB", ratio=peak / before)


def _rotation(sites: Sites, rotations: int) -> None:
    numbers, pair = count(), Pair(Rounds(), Rounds())
    pair.figure.begin()
    pair.floor.begin()
    with sites["east"]["a"].raw() as east, sites["west"]["a"].raw() as west:
        events = east.watch("changing", dc="west")
        assert events.present() == []

        @timed
        def change() -> None:
            made = west.register("changing", id=f"i{next(numbers)}")
            assert next(events).instance.id == made.id

        for _ in range(rotations):
            old, new = sites.key_file("west").read_text(), ClusterKey.new().to_text()
            for text, name in product((old + new, new + old, new), sites.names):
                sites.key_file(name).write_text(text)
                assert sites.reload(name, "g1")["problems"] == []
                pair.figure.add(change())
                load.pause(SETTLE)
                pair.floor.add(change())
    times("a change right after a step of a rotation", pair)
