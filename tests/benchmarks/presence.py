"""Watches of presence: what a restart of their agent costs, and what a mass leave costs.

Both figures are CPU time, of all threads. For the restart, a client has one watch for each of
half of the topics; the metas are then tracked on a second agent, and the first is restarted. Its
time counts from its start until each watch has shown one further meta. The floor is the same with
watches that were opened after the metas. For the leave, the owner of all metas is killed; the time
is that of one watcher of all topics, beside its time for the same metas as `added`.
"""

import asyncio
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice

from discoagent.aio import AsyncDisco
from discoagent.client import Disco
from tests.agent.harness import Cluster
from tests.benchmarks.kit.processes import ran
from tests.benchmarks.kit.report import at_most, row, title
from tests.waiting import DEADLINE, wait_until

TOGETHER = 500  # requests under way


def main(*, watches: int = 1_000, metas: int = 20_000) -> None:
    """Measure, and print each figure beside its floor."""
    title(f"presence: {metas:,} metas in {2 * watches:,} topics, CPU time")
    floor, took = (asyncio.run(_restart(watches, metas, late=late)) for late in (True, False))
    goal = at_most("time", took, 4, " s")
    figure = f"a restart with {watches:,} watches: the agent"
    row(figure, f"{took:.2f} s", f"{floor:.2f} s", goal, ratio=took / floor)
    floor, took, causes = _leave(2 * watches, metas)
    measured = f"{took:.2f} s, {causes['unknown']} unknown"
    goal = at_most("time", took, 2, " s")
    row("all metas leave: their watcher", measured, f"{floor:.2f} s", goal, ratio=took / floor)


async def _restart(count: int, metas: int, *, late: bool) -> float:
    """Return the restarted agent's seconds. `late`: the watches begin after the metas."""
    topics = [f"room:{n}" for n in range(2 * count)]
    with Cluster("a", "b") as cluster, _owner() as owner:
        async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
            watches = [disco.watch_presence(it, timeout=600) for it in topics[:count]]
            if not late:
                await asyncio.gather(*map(anext, watches))
            _track(cluster, topics, metas, owner.pid)
            for _ in range(metas // len(topics) + late):  # when late, also `synced`
                await asyncio.gather(*map(anext, watches))
            cluster["a"].stop()
            agent = cluster.start("a")
            last = asyncio.gather(*map(anext, watches))
            await asyncio.to_thread(_track, cluster, topics[:count], count, owner.pid, "last")
            assert {(it.kind, it.key) for it in await last} == {("added", "last")}
            return ran(agent.pid)


def _leave(topics: int, metas: int) -> tuple[float, float, Counter[str | None]]:
    """Return a watcher's seconds for the metas and for their removals, and the causes of these."""
    with Cluster("a", "b") as cluster, _owner() as owner, Disco(cluster["a"].socket) as disco:
        _track(cluster, [f"room:{n}" for n in range(topics)], metas, owner.pid)
        began = time.process_time()
        with disco.watch_presence(timeout=600) as watch:
            assert list(islice(watch, metas + 1))[-1].kind == "synced"
            synced = time.process_time()
            owner.kill()
            causes = Counter(event.cause for event in islice(watch, metas))
            return synced - began, time.process_time() - synced, causes


def _track(cluster: Cluster, topics: list[str], metas: int, pid: int, key: str = "") -> None:
    """Track metas on the second agent, and wait until the first has them."""
    with cluster["b"].raw() as asker, Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        for first in range(0, metas, TOGETHER):
            some = range(first, min(first + TOGETHER, metas))
            for n in some:
                topic = topics[n % len(topics)]
                asker.send("track", topic=topic, key=key or f"u{n}", lifetime=["process", pid])
            assert all(asker.receive()[1] == 0 for _ in some)
        wait_until(lambda: (key or f"u{metas - 1}") in disco.presence(topic))


@contextmanager
def _owner() -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as owner:
        try:
            yield owner
        finally:
            owner.kill()
