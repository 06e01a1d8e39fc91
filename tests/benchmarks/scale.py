"""One real agent in a large cluster: 1,000 and 4,000 synthetic peers that speak the wire format.

Each has its own address and the four connections of a real peer. The floor is a bare process with
the same sockets and no logic, which faces the same peers. If the limit of file descriptors is too
low for 4,000 peers, there are as many as it permits.
"""

import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.agent.harness import Raw, scratch_directory, start_agent, wait_until
from tests.benchmarks.kit.load import pause
from tests.benchmarks.kit.processes import ROOT, load_of, ran, resident
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.swarm import peers_possible, swarm

CLUSTER = "scale"
SIZES = (1_000, 4_000)
SECONDS = 20.0
SETTLE_SECONDS = 5.0
DEADLINE = 120.0


class Goals(NamedTuple):
    """The maximum share of a core in percent, memory in MiB, and seconds until all are alive."""

    busy: float
    memory: float
    known: float


GOALS = {1_000: Goals(5, 120, 60), 4_000: Goals(20, 450, 60)}


class Cost(NamedTuple):
    """A process at rest: its share of a core in percent, its memory in bytes, its descriptors."""

    busy: float
    memory: int
    descriptors: int


def main(
    *, sizes: Sequence[int] = SIZES, seconds: float = SECONDS, settle: float = SETTLE_SECONDS
) -> None:
    """Measure, and print each figure beside its floor."""
    possible = peers_possible()
    for size in sizes:
        peers = min(size, possible)
        title(f"scale: one agent facing {peers:,} peers")
        if peers < size:
            print(f"(not {size:,}: the hard limit of file descriptors is too low)")
        _measure(peers, GOALS.get(size), seconds, settle)


def _measure(peers: int, goals: Goals | None, seconds: float, settle: float) -> None:
    with swarm(CLUSTER, peers) as seed, _bare_node(seed, peers) as pid:
        pause(settle)
        floor = _cost(pid, seconds)
    with (
        swarm(CLUSTER, peers) as seed,
        scratch_directory() as directory,
        start_agent(directory, join=[seed], cluster=CLUSTER, ready=False) as agent,
        agent.raw() as asker,
    ):
        began = time.monotonic()
        wait_until(lambda: _alive(asker) == peers + 1, DEADLINE)
        took, worked = time.monotonic() - began, ran(agent.pid)
        pause(settle)
        cost = _cost(agent.pid, seconds)
        assert _alive(asker) == peers + 1
    memory, floor_memory = cost.memory / 2**20, floor.memory / 2**20
    row(
        "start until all are alive",
        f"{took:.2f} s, {worked:.2f} s busy",
        "-",
        *([at_most("time", took, goals.known, " s")] if goals else []),
    )
    row(
        "idle, share of a core",
        f"{cost.busy:.1f} %",
        f"{floor.busy:.1f} %",
        *([at_most("CPU", cost.busy, goals.busy, " %")] if goals else []),
        ratio=cost.busy / floor.busy,
    )
    row(
        "memory",
        f"{memory:.0f} MiB",
        f"{floor_memory:.0f} MiB",
        *([at_most("memory", memory, goals.memory, " MiB")] if goals else []),
        ratio=memory / floor_memory,
    )
    row(
        "file descriptors",
        f"{cost.descriptors:,}",
        f"{floor.descriptors:,}",
        at_most("a peer", cost.descriptors / peers, 4.1),
        ratio=cost.descriptors / floor.descriptors,
    )


@contextmanager
def _bare_node(seed: str, peers: int) -> Iterator[int]:
    """Run a process with the same sockets; yield its pid once it has made its connections."""
    command = [sys.executable, "-m", "tests.benchmarks.kit.bare_node", CLUSTER, seed, str(peers)]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == b"ready\n"
            yield process.pid
        finally:
            process.kill()


def _cost(pid: int, seconds: float) -> Cost:
    busy = load_of([pid], seconds)
    return Cost(busy, resident(pid), len(list(Path(f"/proc/{pid}/fd").iterdir())))


def _alive(asker: Raw) -> int:
    return sum(member["state"] == "alive" for member in asker.ask("members")["members"])
