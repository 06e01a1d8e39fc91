"""Offers an agent twice the rate of presence changes that saturates it.

A change costs the generator nearly as much as the agent, so the agent is slowed down: it shares one
core with a busy loop of higher priority. Stopping it by signals would be a milder test, because
that also stops libzmq from filling its queues.
"""

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.benchmarks.kit.busy_cluster import BusyCluster, Setup, busy_cluster
from tests.benchmarks.kit.load import pause
from tests.benchmarks.kit.processes import ran, resident, runnable
from tests.benchmarks.kit.programs import program
from tests.benchmarks.kit.report import Goal, at_least, at_most, row, title
from tests.benchmarks.kit.shared_core import _move
from tests.benchmarks.kit.steady import command
from tests.releases.running import TODAY

SETUP = Setup(instances=500)
SECONDS = 60.0
NICE = 8  # leaves about a seventh of the core
FIRST_RATE, RATE_STEP, RATE_MAX, STEP_SECONDS = 1_000, 1.3, 200_000, 2.0
SATURATED = 0.97  # the share of time in which the event loop runs or waits for the core
SAMPLES = 60
GROWTH_MAX = 1.1  # of the peak memory, from the first half of the overload to its end


def overload(seconds: float = SECONDS) -> None:
    """Print the figures, and assert that the agent withstands the overload."""
    title(f"busy: twice the saturating rate for {seconds:g} s, {SETUP.hosts} synthetic hosts")
    missed = []

    def require(figure: str, measured: str, goal: Goal) -> None:
        row(figure, measured, "-", goal)
        if not goal[1]:
            missed.append(f"{figure}: {measured}")

    with (
        busy_cluster(TODAY, SETUP) as cluster,
        program("mirror", cluster.agent.socket, "services") as mirror,
    ):
        pid, syncs = cluster.agent.pid, command(cluster.generator, "received", "SyncRequest")
        with _slowed(cluster):
            limit = _saturating_rate(cluster)
            row("the rate that saturates the slowed agent", f"{limit:,.0f}/s")
            first = command(cluster.generator, "rate", 2 * limit)
            began, cpu, memory = time.monotonic(), ran(pid), [resident(pid) / 2**20]
            for _ in range(SAMPLES):
                pause(seconds / SAMPLES)
                memory.append(resident(pid) / 2**20)
            made, took = command(cluster.generator, "rate", 0) - first, time.monotonic() - began
            row("the agent's share of a core", f"{100 * (ran(pid) - cpu) / took:.0f} %")
        rate, growth = made / took, max(memory) / max(memory[: SAMPLES // 2 + 1])
        require("offered", f"{rate:,.0f}/s", at_least("rate", rate / limit, 1.95, "x"))
        course = " ".join(f"{it:.0f}" for it in memory[:: SAMPLES // 6])
        goal = at_most("peak", growth, GROWTH_MAX, "x that of the first half")
        require("memory, from start to end", f"{course} MiB", goal)
        cluster.verify()
        row("until it agrees, at full speed", f"{time.monotonic() - began - took:.1f} s")
        row("sync requests", f"{command(cluster.generator, 'received', 'SyncRequest') - syncs:,}")
        events = command(mirror, "events")
        removals = events.get("removed", 0) + events.get("reset", 0)
        require("removals and resets of instances", f"{removals}", at_most("events", removals, 0))
        assert len(command(mirror, "entries")) == SETUP.instances
        assert not missed, missed


def _saturating_rate(cluster: BusyCluster) -> float:
    """Raise the rate until the event loop has no idle time in two periods in a row."""

    def saturated() -> bool:
        began, before = time.monotonic(), runnable(cluster.agent.pid)
        pause(STEP_SECONDS)
        return runnable(cluster.agent.pid) - before >= SATURATED * (time.monotonic() - began)

    rate: float = FIRST_RATE
    while rate < RATE_MAX:
        command(cluster.generator, "rate", rate)
        if all(saturated() for _ in range(2)):
            return rate
        rate *= RATE_STEP
    raise AssertionError("the generator cannot saturate the agent")


@contextmanager
def _slowed(cluster: BusyCluster) -> Iterator[None]:
    cores, pid = os.sched_getaffinity(0), cluster.agent.pid
    shared = {min(cores)}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        os.setpriority(os.PRIO_PROCESS, int(thread.name), os.nice(0) + NICE)
    # The loop ends with its parent, even if that is killed.
    with subprocess.Popen(["sh", "-c", "while kill -0 $PPID; do :; done"]) as loop:
        try:
            _move([pid, loop.pid], shared)
            _move([cluster.generator.pid], cores - shared or cores)
            yield
        finally:
            loop.kill()
    _move([pid], cores)
