"""Measures a host that listens to broadcasts from many hosts."""

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from discoagent.api.protocol import Status
from tests.agent.harness import Raw
from tests.benchmarks.kit.busy_cluster import BusyCluster
from tests.benchmarks.kit.processes import ran, resident, written
from tests.benchmarks.kit.steady import TOPICS, command

DRAIN_SECONDS = 5.0  # after which a message counts as lost
WARM_UP_RATE, WARM_UP_SECONDS = 200, 0.5


class Step(NamedTuple):
    """The figures at one offered rate. Rates are per second, and delays in ms."""

    delivered: float
    lost: int
    cpu_percent: float
    disk_kb: float
    memory_mib: float
    delays: list[float]


def measure(cluster: BusyCluster, rates: Sequence[int], seconds: float) -> list[Step]:
    """Offer each rate for so long."""
    with cluster.agent.raw() as raw:
        raw.answer_to(raw.send("listen", topics=TOPICS[:1]))
        # A host announces itself as a sender with its first message.
        _step(cluster, raw, WARM_UP_RATE, WARM_UP_SECONDS)
        steps = [_step(cluster, raw, rate, seconds) for rate in rates]
    cluster.verify()
    return steps


def _step(cluster: BusyCluster, raw: Raw, rate: int, seconds: float) -> Step:
    pid, delays = cluster.agent.pid, []
    first = command(cluster.generator, "rate", rate)
    began, cpu, disk = time.monotonic(), ran(pid), written(pid)
    while (took := time.monotonic() - began) < seconds:
        delays += _read(raw)
    delivered, cpu, disk = len(delays), ran(pid) - cpu, written(pid) - disk
    sent = command(cluster.generator, "rate", 0) - first
    with suppress(TimeoutError):
        while len(delays) < sent and time.monotonic() < began + took + DRAIN_SECONDS:
            delays += _read(raw)
    used = 100 * cpu / took, disk / took / 1000, resident(pid) / 2**20
    return Step(delivered / took, sent - len(delays), *used, delays)


def _read(raw: Raw) -> Iterator[float]:
    number, status, rows = raw.receive(DRAIN_SECONDS)
    assert status == Status.MORE, rows
    now = time.monotonic_ns()
    if rows:
        raw.send("more", watch=number, batches=1)
    for row in rows:
        if row[0] == "message":
            yield (now - row[5][1]["at"]) / 1e6
