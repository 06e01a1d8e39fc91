"""60 agents with a cluster key on one core: does the mesh come to rest after it was overloaded?

Some or all of them restart at once; busy loops take the core; one agent gets half of the CPU
time that it needs. The mesh is at rest when every agent lists all alive, and the core is within ten
points of its idle load. Bystanders are the agents that neither restarted nor were held.
The result depends strongly on the core's spare time.
"""

import signal
import time
from collections.abc import Collection
from math import inf
from pathlib import Path

from tests.benchmarks.kit.load import pause
from tests.benchmarks.kit.processes import load_of
from tests.benchmarks.kit.release import codes
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.shared_core import SharedCore, held, shared_core
from tests.waiting import wait_until

AGENTS = 60
LOOPS_PER_AGENT = 4
REST_POINTS = 10
DEADLINE = 180.0


def main(
    *,
    agents: int = AGENTS,
    idle_seconds: float = 10,
    look: float = 2,
    busy: float = 15,
    hold: float = 60,
    baseline: str | None = None,
) -> None:
    """Measure each case in turn, with the same agents; `look` is the time for each load figure.

    Agents of the commit `baseline` then do the same.
    """
    with codes(baseline) as each:
        for code in each:
            title(f"overload: {agents} agents of {code.version} with a key on one core")
            with shared_core(agents, code.root) as mesh:
                pause(idle_seconds)
                idle = load_of(mesh.pids, idle_seconds)
                row("idle, share of the core", f"{idle:.0f} %")
                nodes = list(mesh.agents)
                for what, wave, number, goal in (
                    ("a fifth restarts", nodes[::-5], signal.SIGTERM, 60),
                    ("a quarter restarts", nodes[::-4], signal.SIGTERM, 60),
                    ("a fifth is killed and starts", nodes[::5], signal.SIGKILL, 60),
                    ("all restart", nodes, signal.SIGTERM, 120),
                ):
                    began = time.monotonic()
                    mesh.restart(wave, number)
                    _report(mesh, what, _rest(mesh, idle, began, look), goal, wave)
                with mesh.busy_loops(LOOPS_PER_AGENT * agents):
                    pause(busy)
                _report(
                    mesh, "busy loops have ended", _rest(mesh, idle, time.monotonic(), look), 60, ()
                )
                _hold(mesh, nodes[-1], idle_seconds, hold)


def _hold(mesh: SharedCore, node: str, idle_seconds: float, seconds: float) -> None:
    pid, first, began = mesh.agents[node].pid, _sent_to(mesh, node), time.monotonic()
    # In a short time the agent may neither run nor get a heartbeat.
    need = wait_until(lambda: load_of([pid], idle_seconds)) / 100
    wait_until(lambda: _sent_to(mesh, node) > first)
    before, held_at = _sent_to(mesh, node), time.monotonic()
    with held(pid, need / 2):
        pause(seconds)
    released = time.monotonic()
    while not mesh.agree() and time.monotonic() < released + DEADLINE:
        pause(0.1)
    _report(mesh, "one was held to half its need", time.monotonic() - released, 10, [node])
    usual = (before - first) / (held_at - began)
    rate = usual + (_sent_to(mesh, node) - before - usual * (time.monotonic() - held_at)) / seconds
    goal = at_most("ratio", rate / usual, 2)
    figure = "messages and connections to it"
    row(figure, f"{rate:.0f}/s", f"{usual:.0f}/s", goal, ratio=rate / usual)


def _sent_to(mesh: SharedCore, node: str) -> int:
    """Return the messages of an agent so far, and all connections that this host has accepted."""
    lines = Path("/proc/net/snmp").read_text().splitlines()
    tcp = dict(zip(*(line.split() for line in lines if line.startswith("Tcp:")), strict=True))
    counters = mesh.agents[node].status()["counters"]
    received = sum(count for name, count in counters.items() if name.startswith("received."))
    return received + int(tcp["PassiveOpens"])


def _rest(mesh: SharedCore, idle: float, began: float, look: float) -> float:
    """Return the seconds until the mesh is at rest."""
    while time.monotonic() < began + DEADLINE:
        if load_of(mesh.pids, look) <= idle + REST_POINTS and mesh.agree():
            return time.monotonic() - began
    return inf


def _report(
    mesh: SharedCore, what: str, seconds: float, goal: float, affected: Collection[str]
) -> None:
    downs = mesh.downs()
    false = sum(by not in affected and node not in affected for by, node in downs)
    row(f"{what}: at rest", f"{seconds:.1f} s", "-", at_most("time", seconds, goal, " s"))
    figure = f"{what}: down among bystanders"
    row(figure, f"{false}, of {len(downs)} in all", "-", at_most("count", false, 0))
