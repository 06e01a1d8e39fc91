"""The memory, CPU time and disk writes of a process, from the kernel."""

import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from tests.benchmarks.kit.load import pause
from tests.waiting import wait_until

ROOT = Path(__file__).parents[3]


def resident(pid: int) -> int:
    """Return the resident memory in bytes."""
    return _rolled_up(pid, "Rss:")


def proportional(pid: int) -> int:
    """Return the resident memory in bytes, with its share of the pages that others map, too."""
    return _rolled_up(pid, "Pss:")


def alone(pids: Sequence[int]) -> int:
    """Estimate the proportional memory of processes if no other process mapped their files.

    It is their anonymous memory, and of each file the most that one of them has resident.
    """
    files: Counter[str] = Counter()
    for pid in pids:
        own: Counter[str] = Counter()
        for words in map(str.split, Path(f"/proc/{pid}/smaps").read_text().splitlines()):
            if not words[0].endswith(":"):
                file = words[-1]
            elif words[0] == "Rss:":
                own[file] += int(words[1])
            elif words[0] == "Anonymous:":
                own[file] -= int(words[1])
        files |= own
    return files.total() * 1024 + sum(_rolled_up(pid, "Anonymous:") for pid in pids)


def _rolled_up(pid: int, field: str) -> int:
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
        if line.startswith(field):
            return int(line.split()[1]) * 1024
    raise ValueError(f"process {pid} has no resident memory")


def ran(pid: int) -> float:
    """Return for how many seconds all threads of a process ran together."""
    tasks = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(task.read_text().split()[0]) for task in tasks) / 1e9


def ran_since(pid: int, before: float) -> float:
    """Return the seconds of some work that a process has just done; `before` is from `ran`.

    The kernel counts a running thread's time only at its ticks, so short work may not show yet.
    """
    return wait_until(lambda: ran(pid) - before)


def main_thread_ran(pid: int) -> float:
    """Return for how many seconds the main thread ran. In an agent, that is the event loop."""
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9


def runnable(pid: int) -> float:
    """Return for how many seconds the main thread ran or waited for a core."""
    return sum(map(int, Path(f"/proc/{pid}/schedstat").read_text().split()[:2])) / 1e9


def written(pid: int) -> int:
    """Return the bytes that a process has caused to be written to storage; 0 on a tmpfs."""
    return int(Path(f"/proc/{pid}/io").read_text().split("\nwrite_bytes:")[1].split()[0])


def load_of(pids: Sequence[int], seconds: float) -> float:
    """Return the share of one core, in percent, that processes together take for so long."""
    before, began = sum(map(ran, pids)), time.monotonic()
    pause(seconds)
    return 100 * (sum(map(ran, pids)) - before) / (time.monotonic() - began)
