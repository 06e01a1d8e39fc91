"""Measures the costs and delays of one agent under a steady load."""

import time
from typing import NamedTuple

import msgpack

from discoagent.agent.stored.persistence import COMMIT_BURST, COMMIT_INTERVAL
from discoagent.core.batching import BUSY_SECONDS, PAUSE_MAX
from discoagent.datacenters.exporter import CLOCK_HOLD
from tests.benchmarks.kit.busy_cluster import BusyCluster
from tests.benchmarks.kit.load import Watcher, pause
from tests.benchmarks.kit.mirror import reading
from tests.benchmarks.kit.processes import ran, resident, written
from tests.benchmarks.kit.steady import JOIN, PROBE, PROBE_GAP, REGISTRATION, command

PROMPT_COMMITS_PER_SECOND = 6  # a low estimate, so that the warm-up is long enough


class Costs(NamedTuple):
    """Rates are per second. `busy` and `quiet` have the delays of each kind of probe, in ms."""

    changes: float
    cpu_percent: float
    disk_kb: float
    generator_percent: float
    pushes: float
    syncs: float
    digests: float
    memory_mib: float
    busy: dict[str, list[float]]
    quiet: dict[str, list[float]]


def measure(cluster: BusyCluster, hosts: int, rate: float, seconds: float, probes: int) -> Costs:
    """Run the load, and verify the agent's state afterwards."""
    command(cluster.generator, "rate", rate)
    if seconds >= COMMIT_INTERVAL:  # a shorter run cannot show the steady state anyway
        seconds -= seconds % COMMIT_INTERVAL
        pause((COMMIT_BURST + 2) / min(rate, PROMPT_COMMITS_PER_SECOND))
    before, began = _totals(cluster), time.monotonic()
    pause(seconds)
    after, took = _totals(cluster), time.monotonic() - began
    rates = [(last - first) / took for first, last in zip(before, after, strict=True)]
    memory = resident(cluster.agent.pid) / 2**20
    # A gateway sends the hosts' clocks once in each hold, and once more after the load.
    hold = CLOCK_HOLD if cluster.datacenter and seconds >= COMMIT_INTERVAL else 0.0
    probes += round(hold / PROBE_GAP)
    # Joins come last: after its first topic watch, an agent of 0.9.0 stores presence events.
    busy = {kind: _delays(cluster, kind, probes, hosts) for kind in (REGISTRATION, JOIN)}
    command(cluster.generator, "rate", 0)
    quiet_at = time.monotonic() + PAUSE_MAX + BUSY_SECONDS + hold
    cluster.verify()
    pause(max(0, quiet_at - time.monotonic()))
    quiet = {kind: _delays(cluster, kind, probes // 2, 1) for kind in busy}
    return Costs(*rates, memory, busy, quiet)


def _totals(cluster: BusyCluster) -> list[float]:
    pid, generator = cluster.agent.pid, cluster.generator
    pushes = cluster.agent.status()["counters"].get("received.DeltaMessage", 0)
    repairs = [command(generator, "received", it) for it in ("SyncRequest", "Digest")]
    used = 100 * ran(pid), written(pid) / 1000, 100 * ran(generator.pid)
    return [command(generator, "made"), *used, pushes, *repairs]


def _delays(cluster: BusyCluster, kind: str, count: int, hosts: int) -> list[float]:
    delays: list[float] = []
    topics = [PROBE] if kind == JOIN else None
    with Watcher(cluster.reader, PROBE, topics=topics, **reading(cluster.datacenter)) as watcher:
        command(cluster.generator, "probe", kind, count, hosts)
        while len(delays) < count:
            batch, now = watcher.batch(), time.monotonic_ns()
            for row in (event[2] for event in batch if event[0] == "added"):
                created = msgpack.unpackb(row[5])[0] if kind == JOIN else row[1]
                delays.append((now - int(created)) / 1e6)
    return delays
