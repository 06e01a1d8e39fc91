"""One real agent in a large cluster with a key: at rest among synthetic peers, and its restart.

Each of 1,000 to 4,000 peers has its own address, node key and the four connections of a real peer.
The floor is a bare process with the same sockets and no logic, which faces the same peers. If the
limit of file descriptors is too low for 4,000 peers, there are as many as it permits. All peers
share one process: if that is busy for a whole core, the figures show its limit.
"""

import re
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from discoagent.model.cluster_key import write_new
from tests.agent.harness import AgentProcess, scratch_directory, start_agent, wait_until
from tests.agent.keyed import KEY
from tests.benchmarks.kit.load import pause
from tests.benchmarks.kit.processes import ROOT, load_of, ran, resident
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.restart import TIMING
from tests.benchmarks.kit.swarm import SwarmProcess, peers_possible, swarm

CLUSTER = "scale"
HOST = "127.0.0.2"  # on 127.0.0.1 any connection could take the agent's port during its restart
SIZES = (1_000, 2_000, 3_000, 4_000)
SECONDS = 8.0
SETTLE_SECONDS = 5.0  # more than `down_after`, so that a silence after the restart shows
START_SECONDS_MAX = 60.0
RESTART_SECONDS_MAX = 25.0
LOOK_AGAIN = 0.25  # each look takes some of the agent's time
SET_DOWN = re.compile(r"node (\S+): \w+ -> down")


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
        if not _measure(peers, GOALS.get(size), seconds, settle):
            return


def _measure(peers: int, goals: Goals | None, seconds: float, settle: float) -> bool:
    """Print the figures of one size; return False if the agent did not get through its start."""
    with swarm(CLUSTER, peers) as others, _bare_node(others.seed, peers) as pid:
        pause(settle / 2)
        floor = _cost(pid, seconds)
    with swarm(CLUSTER, peers) as others, scratch_directory() as directory:
        write_new(directory / "key", KEY)
        flags = ["--key-file", str(directory / "key")]
        start = partial(
            start_agent,
            directory,
            join=[others.seed],
            cluster=CLUSTER,
            arguments=flags,
            ready=False,
        )
        with start(bind=f"{HOST}:0") as agent:
            if not _start(agent, peers, goals):
                return False
            wait_until(lambda: others.outcome().subscribed == peers, START_SECONDS_MAX)
            pause(settle)
            began, before = time.monotonic(), ran(others.pid)
            cost = _cost(agent.pid, seconds)
            busy = 100 * (ran(others.pid) - before) / (time.monotonic() - began)
            assert _all_alive(agent, peers)
            _print_rest(cost, floor, peers, goals)
            row("idle, the swarm's share of a core", f"{busy:.1f} %")
            _restart(agent, partial(start, bind=agent.bind), others, peers, settle)
    return True


def _start(agent: AgentProcess, peers: int, goals: Goals | None) -> bool:
    began = time.monotonic()
    while not (alive := _all_alive(agent, peers)) and time.monotonic() - began < START_SECONDS_MAX:
        pause(LOOK_AGAIN)
    took = time.monotonic() - began
    row(
        "start until all are alive",
        f"{'' if alive else 'not in '}{took:.2f} s, {ran(agent.pid):.2f} s busy",
        "-",
        *([at_most("time", took, goals.known, " s")] if goals else []),
    )
    return alive


def _restart(
    former: AgentProcess,
    start: Callable[[], AgentProcess],
    others: SwarmProcess,
    peers: int,
    settle: float,
) -> None:
    """Stop the agent, start it again, and print what that meant to it and to its peers."""
    logged, before = len(former.lines), _ran_ended() + ran(former.pid)
    began, swarm_before = time.monotonic(), ran(others.pid)
    assert former.stop() == 0
    stopped, stopping = time.monotonic() - began, _ran_ended() - before
    with start() as agent:
        alive, heard, took = None, False, 0.0
        while not (alive and heard) and took < RESTART_SECONDS_MAX:
            pause(LOOK_AGAIN)
            if not alive and _all_alive(agent, peers):
                alive = time.monotonic() - began
            heard, took = others.outcome().heard == peers, time.monotonic() - began
        starting, swarm_ran = ran(agent.pid), ran(others.pid) - swarm_before
        pause(settle)
        seen, watched = others.outcome(), time.monotonic() - began
        set_down = set(SET_DOWN.findall("\n".join(former.lines[logged:] + agent.lines)))
    last = f"{seen.last_return - began:.2f} s"
    row("restart, until the process has ended", f"{stopped:.2f} s")
    row(
        "restart, until the last peer has it back",
        last if seen.returned == peers else f"not in {watched:.0f} s: {seen.returned:,} have",
    )
    row(
        "restart, longest silence afterwards",
        f"{seen.silence:.2f} s",
        "-",
        at_most("silence", seen.silence, TIMING.down_after, " s"),
    )
    row(
        "restart, peers that would set it down",
        f"{seen.down:,}, {seen.late:,} for a late return",
        "-",
        at_most("peers", seen.down, 0),
    )
    goal = at_most("peers", len(set_down), 0)
    row("restart, peers that it set down", f"{len(set_down):,}", "-", goal)
    row("restart, until all are alive", f"{alive:.2f} s" if alive else f"not in {took:.0f} s")
    row(
        "restart, the agent is busy", f"{stopping + starting:.2f} s, {stopping:.2f} s of it to stop"
    )
    row("restart, the swarm is busy", f"{swarm_ran:.2f} s of {took:.2f} s")


def _print_rest(cost: Cost, floor: Cost, peers: int, goals: Goals | None) -> None:
    memory, floor_memory = cost.memory / 2**20, floor.memory / 2**20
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


def _ran_ended() -> float:
    """Return for how many seconds the children of this process ran that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _all_alive(agent: AgentProcess, peers: int) -> bool:
    assert agent.process.poll() is None, "\n".join(agent.lines[-20:])
    try:
        return bool(agent.status()["members"].get("alive") == peers + 1)
    except TimeoutError:  # it is overloaded
        return False
