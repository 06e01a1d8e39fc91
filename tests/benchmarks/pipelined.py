"""The rate of registrations at one agent of three, and the time until its peers hold them.

One at a time through the client library, beside a bare ZeroMQ echo over ipc. In a pipeline, beside
the essential work of an owner and one replica in straight loops. Then the time from the last answer
until every peer holds all of them. Then the time of a newcomer, from the start of its process until
it is ready: beside a start in an empty cluster, plus the time to unpack and store as many records.

The pipeline's floor has no validation, quotas, event log or SQLite, and one replica instead of two.
The newcomer's floor does not validate bodies.
"""

import statistics
import time
from collections.abc import Sequence
from typing import NamedTuple

import msgpack

from discoagent import Disco
from tests.agent.harness import Cluster
from tests.benchmarks.kit import bare, load
from tests.benchmarks.kit.report import Goal, at_least, at_most, row, title

ROUNDS = 5
TURNS = 10
ONE_BY_ONE = 300  # registrations a turn
BULK = 100_000


class Beside(NamedTuple):
    """A figure and its floor of one round."""

    figure: float
    floor: float


class Round(NamedTuple):
    """The figures of one cluster: rates a second, then seconds."""

    single: Beside
    many: Beside
    late: float
    newcomer: Beside


def main(*, rounds: int = ROUNDS, one_by_one: int = ONE_BY_ONE, bulk: int = BULK) -> None:
    """Measure, and print each figure beside its floor: the medians of the rounds."""
    title(f"pipelined: registrations through one agent of three, medians of {rounds} rounds")
    done = [_round(one_by_one, bulk) for _ in range(rounds)]
    single, many = _median([it.single for it in done]), _median([it.many for it in done])
    share = at_least("of the echo", single.figure / single.floor, 0.4)
    _print("one at a time, through the client", single, "/s", share)
    share = at_least("of the essential loop", many.figure / many.floor, 0.7)
    _print(f"pipelined, {bulk:,} of them", many, "/s", share)
    late = statistics.median(it.late for it in done)
    within = at_most("after the last answer", late, 1, " s")
    row(f"{bulk:,} of {bulk:,} on every peer", f"{late:.3f} s", "-", within)
    newcomer = _median([it.newcomer for it in done])
    ready = at_most("ready", newcomer.figure, 0.8, " s")
    _print(f"newcomer, start to ready beside {bulk:,}", newcomer, " s", ready)


def _median(pairs: Sequence[Beside]) -> Beside:
    return Beside(*map(statistics.median, zip(*pairs, strict=True)))


def _print(name: str, it: Beside, unit: str, goal: Goal) -> None:
    figure, floor = (f"{value:,.0f}{unit}" if value > 100 else f"{value:.3f}{unit}" for value in it)
    row(name, figure, floor, goal, ratio=it.figure / it.floor)


def _round(one_by_one: int, bulk: int) -> Round:
    """Measure all of it once, in a new cluster."""
    with Cluster("a", "b", "c") as cluster:
        address = f"ipc://{cluster.directory}/echo"
        with (
            bare.running("echo", address),
            load.Bare(address) as echo,
            load.Bare(cluster["a"].socket) as asker,
            Disco(cluster["a"].socket) as disco,
        ):
            empty = _newcomer(cluster, "empty", 0)
            single = _one_by_one(disco, echo, one_by_one)
            before = int(asker.question("status")["instances"]["total"])
            many = _pipelined(cluster, asker, bulk)
            late = load.until_held([cluster["b"], cluster["c"]], before + bulk)
            newcomer = _newcomer(cluster, "late", before + bulk)
            return Round(single, many, late, Beside(newcomer, empty + _unpacking(bulk)))


def _newcomer(cluster: Cluster, node: str, entries: int) -> float:
    """Start one more agent; return the seconds until it was ready. It ends again."""
    began = time.monotonic()
    with cluster.start(node) as agent:
        seconds = time.monotonic() - began
        held = agent.status()["instances"]["total"]
        assert held == entries, f"ready with {held} of {entries}"
        agent.stop()
    del cluster.agents[node]
    return seconds


def _unpacking(count: int) -> float:
    """Return the seconds to unpack so many records and store them by their keys."""
    records = map(load.record, range(count))
    packed = msgpack.packb([(it["service"], it["id"], msgpack.packb(it)) for it in records])
    began = time.perf_counter()
    stored = {row[:2]: row for row in msgpack.unpackb(packed, use_list=False)}
    seconds = time.perf_counter() - began
    assert len(stored) == count
    return seconds


def _one_by_one(disco: Disco, echo: load.Bare, count: int) -> Beside:
    """Return the rates of both, by turns."""
    registering = echoing = 0.0
    for first in range(0, TURNS * count, count):
        records = [load.record(number, "single") for number in range(first, first + count)]
        frames = load.registrations(count, first, "single")
        began = time.perf_counter()
        for record in records:
            disco.register(record.pop("service"), **record)
        between = time.perf_counter()
        for frame in frames:
            echo.ask(frame)
        registering += between - began
        echoing += time.perf_counter() - between
    return Beside(TURNS * count / registering, TURNS * count / echoing)


def _pipelined(cluster: Cluster, asker: load.Bare, count: int) -> Beside:
    """Return the rates of both; what the agent answered is looked at when the time is taken."""
    frames = load.registrations(count)
    with (
        bare.chain(cluster.directory, "registrar", "replica") as (near, far),
        load.Bare(near) as essential,
        load.Bare(far) as watcher,
    ):
        watcher.send(b"watch")
        floor = _seconds(essential, frames)[0]
    figure, answers = _seconds(asker, frames)
    for answer in answers:
        load.done(answer)
    return Beside(count / figure, count / floor)


def _seconds(end: load.Bare, frames: Sequence[bytes]) -> tuple[float, list[bytes]]:
    began = time.perf_counter()
    answers = end.pipeline(frames)
    return time.perf_counter() - began, answers
