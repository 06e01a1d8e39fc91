"""The cost of questions over HTTP and DNS: the door that answers them, and the agent it follows.

10,000 instances in 500 services, 2,000 questions a second for the 20 instances of one. Meanwhile an
application registers and a watcher sees it, in turns with and without the questions.
"""

import itertools
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.agent.harness import Cluster
from tests.benchmarks.kit import load
from tests.benchmarks.kit.processes import ran, resident
from tests.benchmarks.kit.report import Pair, Rounds, at_most, row, times, title
from tests.doors.dns_door import DnsDoor
from tests.doors.door import HttpDoor

ROUNDS = 5
SAMPLES = 100
SERVICES = 500
RATE = 2_000
QUIET = 0.01  # seconds before each change
DOOR_MB = 90
NUMBERS = itertools.count(10_000_000)  # of instances that are new
KIT = Path(__file__).parent / "kit"


class Door(NamedTuple):
    """A door, the program that asks it, and the microseconds that it may take for a question."""

    name: str
    pid: int
    asking: list[str]
    each: float


class Load(NamedTuple):
    """The number of questions and registrations."""

    rounds: int
    samples: int
    rate: int


def main(
    *, rounds: int = ROUNDS, samples: int = SAMPLES, entries: int = 10_000, rate: int = RATE
) -> None:
    """Measure both doors, and print each figure."""
    much = Load(rounds, samples, rate)
    with Cluster("a") as cluster, load.Bare(cluster["a"].socket) as asker:
        frames = [
            load.request(1, "register", **load.record(number, f"s{number % SERVICES}"))
            for number in range(entries)
        ]
        for answer in asker.pipeline(frames):
            load.done(answer)
        title(f"doors: {entries:,} instances, {rate:,} questions a second for one service")
        with HttpDoor(cluster["a"].socket) as http:
            asking = ["questions.py", str(http.port), "/v1/instances?service=s7"]
            _measure(Door("HTTP", http.process.pid, asking, 300), cluster, asker, much)
        with DnsDoor(cluster["a"].socket) as dns:
            asking = ["lookups.py", str(dns.ready().port), "s7.service.consul"]
            _measure(Door("DNS", dns.process.pid, asking, 60), cluster, asker, much)


def _measure(door: Door, cluster: Cluster, asker: load.Bare, much: Load) -> None:
    """Measure a door while it answers questions."""
    pids = door.pid, cluster["a"].pid
    pair, found = Pair(Rounds(), Rounds()), []
    spent = {"with": [0.0, 0.0], "without": [0.0, 0.0]}
    with load.Watcher(cluster["a"], "probe") as watcher:
        for _ in range(much.rounds):
            with _counted(pids, spent["without"]):
                _register(asker, watcher, pair.floor, much.samples)
            with _asked([*door.asking, str(much.rate)]) as answers, _counted(pids, spent["with"]):
                _register(asker, watcher, pair.figure, much.samples)
            found.append(answers)
    count = sum(questions for questions, *_ in found)
    p99 = statistics.median(worst for _, worst, *_ in found)
    lost = sum(sum(rest) for _, _, *rest in found)
    server, agent = (
        max(busy - idle, 0) / count * 1e6
        for busy, idle in zip(spent["with"], spent["without"], strict=True)
    )
    memory = resident(door.pid) / 2**20
    times(
        f"{door.name}: register -> watcher, with questions",
        pair,
        at_most("p50", pair.ratio, 1.3, "x floor"),
    )
    row(f"{door.name}: an answer, p99", f"{p99:.1f} ms", "-", at_most("p99", p99, 20, " ms"))
    row(f"{door.name}: questions without an answer", f"{lost:.0f}", "-", at_most("lost", lost, 0))
    row(
        f"{door.name}: the door's time for each",
        f"{server:.0f} us",
        "-",
        at_most("each", server, door.each, " us"),
    )
    row(
        f"{door.name}: the agent's time for each",
        f"{agent:.1f} us",
        "-",
        at_most("each", agent, 10, " us"),
    )
    row(
        f"{door.name}: memory of the door",
        f"{memory:.0f} MiB",
        "-",
        at_most("memory", memory, DOOR_MB, " MiB"),
    )


@contextmanager
def _counted(pids: Sequence[int], spent: list[float]) -> Iterator[None]:
    """Add the seconds that each process runs during the block."""
    before = list(map(ran, pids))
    yield
    for place, (pid, was) in enumerate(zip(pids, before, strict=True)):
        spent[place] += ran(pid) - was


def _register(asker: load.Bare, watcher: load.Watcher, taken: Rounds, samples: int) -> None:
    """Take one round of times from a registration to its watcher."""
    taken.begin()
    for number in itertools.islice(NUMBERS, samples):
        load.pause(QUIET)
        frame = load.registrations(1, number, "probe")[0]
        began = time.perf_counter()
        asker.send(frame)
        watcher.receive()
        taken.add((time.perf_counter() - began) * 1000)
        load.done(asker.receive())
        watcher.send(load.request(2, "more", watch=1, batches=1))


@contextmanager
def _asked(words: list[str]) -> Iterator[list[float]]:
    """Ask until the block ends; the value then is what the program prints."""
    found: list[float] = []
    script, *rest = words
    process = subprocess.Popen(
        [sys.executable, str(KIT / script), *rest],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    assert process.stdout.readline() == "begun\n"
    try:
        yield found
    finally:
        found += map(float, process.communicate()[0].split())
