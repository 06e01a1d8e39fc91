"""The costs of a site that is divided into cells: those of a gateway, and of an agent with views.

A real gateway with a key has 200 synthetic peers, each of which follows 10 of 500 services of 20
instances; the floor is the same gateway before they ask. The services are in one other datacenter,
and then spread over 99, each with two synthetic gateways. Under changes each instance is replaced
every ten minutes. Last, a real agent beside two real gateways holds such views.
"""

import json
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from discoagent.client import Disco
from discoagent.config.datacenters import RemoteSettings
from discoagent.model.cluster_key import write_new
from tests.agent.harness import AgentProcess, Cluster
from tests.agent.keyed import KeyedCluster
from tests.benchmarks.kit import load
from tests.benchmarks.kit.askers import VIEWS_EACH, Tally, view
from tests.benchmarks.kit.far_cells import INSTANCES
from tests.benchmarks.kit.processes import load_of, ran, resident
from tests.benchmarks.kit.programs import Program, program
from tests.benchmarks.kit.report import at_most, row, title
from tests.mesh.gateways import KEY as WAN_KEY
from tests.waiting import wait_until

CHANGE_EVERY = 600.0  # seconds, for each instance
PATIENCE = 60.0
GOAL = 15  # percent of a core
STALE_AFTER = RemoteSettings().stale_after


class Size(NamedTuple):
    """The askers and the different views of a cell, the other cells, and how long to look."""

    askers: int = 200
    views: int = 500
    remotes: Sequence[int] = (1, 99)
    seconds: float = 10.0


class Period(NamedTuple):
    """A gateway's share of a core in percent; its polls and the instances it told, a second.

    `oldest` is the age of the askers' oldest view at the end.
    """

    busy: float
    served: float
    asked: float
    instances: float
    oldest: float


def main(size: Size | None = None) -> None:
    """Measure, and print each figure beside its floor."""
    size, sample = size or Size(), _sample()
    for remotes in size.remotes:
        title(f"cells: a gateway with {size.askers} askers, other datacenters: {remotes}")
        with (
            program("far_cells", *sample) as far,
            program("askers", "test", size.askers) as askers,
            KeyedCluster() as cluster,
        ):
            settings = _as_gateway(cluster.directory, far, remotes)
            gateway = cluster.start("g1", join=[askers.greeting], settings=settings)
            _of_a_gateway(gateway, far, askers, size, remotes)
    title("cells: an agent beside two gateways")
    with program("far_cells", *sample) as far, _cell(far) as cluster:
        _of_an_agent(cluster, far, size)


def _sample() -> list[str]:
    """Return the owner and the body of a real instance, in hex."""
    with Cluster("a") as cluster, load.fill(cluster["a"], 1) as asker:
        (found,) = load.rows(asker)
        return [it.hex() for it in found[4:6]]


def _as_gateway(directory: Path, far: Program, remotes: int) -> dict[str, str]:
    write_new(directory / "wan.key", WAN_KEY)
    addresses = json.dumps(far.greeting.split())
    names = (view(number, remotes).datacenter for number in range(remotes))
    tables = ", ".join(f'{{name = "{name}", addresses = {addresses}}}' for name in names)
    return {"gateway.key_file": str(directory / "wan.key"), "gateway.remote": f"[{tables}]"}


def _rate(size: Size) -> float:
    return size.views * INSTANCES / CHANGE_EVERY


def _tally(askers: Program) -> Tally:
    return Tally(*json.loads(askers.ask()))


def _of_a_gateway(
    gateway: AgentProcess, far: Program, askers: Program, size: Size, remotes: int
) -> None:
    def period(rate: float) -> Period:
        before, asked, began = _tally(askers), int(far.ask(rate)), time.monotonic()
        busy = load_of([gateway.pid], size.seconds)
        after, seconds = _tally(askers), time.monotonic() - began
        served, instances = after.tells - before.tells, after.instances - before.instances
        asked = int(far.ask(0)) - asked
        return Period(busy, served / seconds, asked / seconds, instances / seconds, after.oldest)

    wait_until(lambda: gateway.status()["members"]["alive"] > size.askers, PATIENCE)
    load.pause(size.seconds / 2)
    floor, memory = period(0), resident(gateway.pid)
    askers.ask(f"{size.views} {remotes}")
    wait_until(lambda: _tally(askers).instances >= size.askers * VIEWS_EACH * INSTANCES, PATIENCE)
    load.pause(size.seconds / 2)
    idle, changing = period(0), period(_rate(size))
    for figure, it in (("idle", idle), (f"{_rate(size):.1f} changes a second", changing)):
        goals = [at_most("CPU", it.busy, GOAL, " %")] if remotes == 1 else []
        measured, without = f"{it.busy:.1f} %", f"{floor.busy:.1f} %"
        row(f"{figure}, share of a core", measured, without, *goals, ratio=it.busy / floor.busy)
        row(f"{figure}, polls a second", f"{it.served:.0f} served, {it.asked:.0f} asked")
    row("instances that the askers get then", f"{changing.instances:.0f} a second")
    fresh = at_most("age", changing.oldest, STALE_AFTER, " s")
    row("the oldest of their views then", f"{changing.oldest:.1f} s", "-", fresh)
    poll = 1e4 * (idle.busy - floor.busy) / max(idle.served, 1)
    row("all work for the views, for each idle poll", f"{poll:.0f} us")
    now = resident(gateway.pid)
    row("memory", f"{now / 2**20:.0f} MiB", f"{memory / 2**20:.0f} MiB", ratio=now / memory)
    row("descriptors", f"{gateway.files:,}")


@contextmanager
def _cell(far: Program) -> Iterator[Cluster]:
    with KeyedCluster("a", "b") as cluster:
        settings = _as_gateway(cluster.directory, far, 1)
        for node in ("g1", "g2"):
            cluster.start(node, settings=settings)
        cluster.wait_acquainted()
        yield cluster


def _of_an_agent(cluster: Cluster, far: Program, size: Size) -> None:
    """`a` holds views, and `b` does not."""
    pids = {node: agent.pid for node, agent in cluster.agents.items()}
    with Disco(cluster["a"].socket) as disco:

        def hold(numbers: range) -> None:
            for key in (view(it, 1) for it in numbers):
                assert len(disco.list(key.name, dc=key.datacenter)) == INSTANCES

        hold(range(VIEWS_EACH))
        far.ask(VIEWS_EACH * INSTANCES / CHANGE_EVERY)
        before = [ran(pids[it]) for it in "ab"]
        load.pause(size.seconds)
        busy, floor = (
            100 * (ran(pids[it]) - was) / size.seconds for it, was in zip("ab", before, strict=True)
        )
        figure = f"with {VIEWS_EACH} views, share of a core"
        row(figure, f"{busy:.2f} %", f"{floor:.2f} %", ratio=busy / floor)
        memory = {node: resident(pid) for node, pid in pids.items()}
        figure = f"with {VIEWS_EACH} views, memory"
        sizes = (f"{memory[it] / 2**20:.1f} MiB" for it in "ab")
        row(figure, *sizes, ratio=memory["a"] / memory["b"])
        hold(range(VIEWS_EACH, size.views))
        load.pause(size.seconds / 2)
    instances = (size.views - VIEWS_EACH) * INSTANCES
    for node, what in (("a", "an agent"), ("g1", "a gateway")):
        each = (resident(pids[node]) - memory[node]) / instances
        row(f"a cached instance at {what}", f"{each:,.0f} B")
