"""A sixth of `--agents` real agents restart at once, all on one core: how much work is repeated?

Every time in `[timing]` is lengthened by `--factor`. The wave is over when every agent lists all
alive, and the load is within ten points of the idle one. One Hello and one request from each peer
would do for a restarted agent. With `--baseline` and `--runs`, the two take turns.
These counts depend less on the machine than times do.
"""

import signal
import time
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from dataclasses import asdict

from discoagent.core.timing import Timing
from tests.benchmarks.kit.load import pause
from tests.benchmarks.kit.processes import load_of, ran
from tests.benchmarks.kit.release import codes
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.shared_core import SharedCore, shared_core

ONE_IN = 6
REST_POINTS = 10
DEADLINE = 600.0
REQUESTS_MAX = 3  # from each peer


def main(*, agents: int, factor: float, baseline: str | None = None, look: float = 3) -> None:
    """Measure one wave; `look` is the time for each load figure."""
    settings = {f"timing.{name}": f"{it * factor:g}s" for name, it in asdict(Timing()).items()}
    with codes(baseline) as each:
        for code in each:
            title(f"wave: {agents} agents of {code.version} on one core, [timing] x {factor:g}")
            with shared_core(agents, code.root, settings) as mesh:
                try:
                    _measure(mesh, look)
                finally:
                    for agent in mesh.agents.values():  # or the rest would react to each end
                        agent.signal(signal.SIGKILL)


def _measure(mesh: SharedCore, look: float) -> None:
    _rest(mesh, 100 - 2 * REST_POINTS, look)
    pause(look)
    idle = load_of(mesh.pids, 2 * look)
    row("idle, share of the core", f"{idle:.0f} %")
    wave = list(mesh.agents)[::-ONE_IN]
    others = [node for node in mesh.agents if node not in wave]
    before = _counters(mesh, others)
    mesh.downs()
    used, began = sum(ran(mesh.agents[node].pid) for node in others), time.monotonic()
    mesh.restart(wave)
    rests = _rest(mesh, idle, look)
    took, used = time.monotonic() - began, sum(map(ran, mesh.pids)) - used
    row(f"{len(wave)} restart: at rest", f"{'' if rests else 'not in '}{took:.0f} s")
    row("CPU time beyond the idle one", f"{used - took * idle / 100:.1f} s")
    row("verdicts `down`", f"{len(mesh.downs()):,}")
    received, pairs = _counters(mesh, wave), len(wave) * (len(mesh.agents) - 1)
    requests, hellos = (received[f"received.{kind}"] / pairs for kind in ("SyncRequest", "Hello"))
    goal = at_most("requests", requests, REQUESTS_MAX)
    row("requests to a restarted agent", f"{requests:.1f} from each peer", "1", goal)
    row("Hellos to a restarted agent", f"{hellos:.1f} from each peer", "1")
    late = (_counters(mesh, others) - before)["replica.chunk-unasked"] / len(others)
    row("answers that another agent threw away", f"{late:.1f}")


def _rest(mesh: SharedCore, idle: float, look: float) -> bool:
    """Wait until the mesh is at rest; return False if it is not by the deadline."""
    until = time.monotonic() + DEADLINE
    while time.monotonic() < until:
        with suppress(TimeoutError):
            if load_of(mesh.pids, look) <= idle + REST_POINTS and mesh.agree():
                return True
    return False


def _counters(mesh: SharedCore, nodes: Collection[str]) -> Counter[str]:
    return sum((Counter(mesh.agents[node].status()["counters"]) for node in nodes), Counter())
