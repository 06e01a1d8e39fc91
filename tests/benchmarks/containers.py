"""Containers: the cost of the idle door, and the time until a change shows on another agent.

The idle door follows a mock engine, whose containers all have a port and a HEALTHCHECK. The changes
are of real containers under podman, which needs root. Each is timed from the return of its command,
and `kill -9` from just before the signal. Its floor is the kernel's notice of the same end.

podman sends its event before a HEALTHCHECK runs, so the result waits for the door's next
comparison.
"""

import os
import select
import signal
import time
from collections import defaultdict

from discoagent.model.instance import Instance
from discoagent.syscalls import pidfd_open
from tests.agent.harness import Cluster, Raw
from tests.benchmarks.kit import load, processes
from tests.benchmarks.kit.report import Pair, Rounds, at_most, row, times, title
from tests.doors.containers.door import ContainersDoor
from tests.doors.containers.mock_engine import MockEngine
from tests.lab import netlab, podman
from tests.lab.engine import Beside
from tests.waiting import wait_until

WEB = ("-l", "SERVICE_NAME=web")
HEALTH = ("--health-cmd", "/bin/busybox test ! -e /sick", "--health-retries", "1")
QUIET = 0.2  # seconds before each kill


def main(*, containers=200, idle_seconds=20.0, deaths=15, lives=3):
    """Measure, and print each figure."""
    title("containers: discoagent-containers beside agent a, seen on agent b")
    _idle(containers, idle_seconds)
    if not deaths:
        return
    if lacking := netlab.missing() + podman.missing():
        row("real containers", f"missing: {', '.join(lacking)}")
        return
    with podman.Podman() as engine, Beside(engine) as host:
        a = host.agent("a", 7800)
        b = host.agent("b", 7810, "--join", "127.0.0.1:7800")
        engine.serve()
        host.enter_context(ContainersDoor(a.socket, engine.socket)).ready()
        with load.Watcher(b, "web") as watcher:
            _deaths(engine, watcher, deaths)
        with Raw(b.socket) as asker:
            _changes(engine, asker, lives)


def _idle(count, seconds):
    with Cluster("a") as cluster, MockEngine(cluster.directory / "engine") as engine:
        labels = {f"com.docker.compose.label-{n}": "x" * 40 for n in range(10)}
        for n in range(count):
            ports = {"80/tcp": [f"0.0.0.0:{20_000 + n}"]}
            engine.run(f"box{n}", labels | {"SERVICE_NAME": "web"}, ports=ports, health="healthy")
        with ContainersDoor(cluster["a"].socket, engine.path) as door, cluster["a"].raw() as asker:
            wait_until(lambda: len(asker.list(usable=True)) == count)
            share = processes.load_of([door.ready().process.pid], seconds)
            mib = processes.resident(door.process.pid) / 2**20
    row(f"{count} containers, share of a core", f"{share:.2f} %", "-", at_most("%", share, 1))
    row(f"{count} containers, memory", f"{mib:.1f} MiB", "-", at_most("MiB", mib, 50))


def _deaths(engine, watcher, count):
    def seen(kind, name):
        while not any(
            it[0] == kind and Instance.from_row(it[2] or it[3]).id == name for it in watcher.batch()
        ):
            pass

    pair = Pair(Rounds(), Rounds())
    for rounds in pair:
        rounds.begin()
    for n in range(count):
        pid = engine.run(f"box{n}", *WEB)
        seen("added", f"box{n}")
        with open(pidfd_open(pid), "rb", buffering=0) as ended:
            load.pause(QUIET)
            began = time.perf_counter()
            os.kill(pid, signal.SIGKILL)
            select.select([ended], [], [])
            pair.floor.add((time.perf_counter() - began) * 1000)
            seen("removed", f"box{n}")
            pair.figure.add((time.perf_counter() - began) * 1000)
    times("kill -9 -> removed", pair, at_most("p50", pair.figure.p50, 20, " ms"))


def _changes(engine, asker, lives):
    taken = defaultdict(list)

    def shows(change, *states):
        began = time.perf_counter()
        wait_until(lambda: tuple(it.state for it in asker.list()) == states)
        taken[change].append(time.perf_counter() - began)

    for _ in range(lives):
        engine.run("box", *WEB, *HEALTH)
        shows("start", "pending")
        engine("healthcheck", "run", "box")
        shows("healthy", "passing")
        engine("pause", "box")
        shows("pause", "critical")
        engine("unpause", "box")
        shows("unpause", "passing")
        engine("exec", "box", "/bin/busybox", "touch", "/sick")
        engine("healthcheck", "run", "box", check=False)
        shows("unhealthy", "critical")
        engine("restart", "box")
        shows("restart", "pending")
        engine("stop", "box")
        shows("stop")
        engine("rm", "box")
    for change, seconds in taken.items():
        worst = max(seconds)
        row(f"{change}, the slowest of {lives}", f"{worst:.2f} s", "-", at_most("s", worst, 3))
