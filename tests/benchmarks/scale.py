"""One real agent in a large cluster with a key: at rest among synthetic peers, and its restart.

Each of 1,000 to 3,000 peers has its own address, node key and the four connections of a real peer.
The floor is a bare process with the same sockets and no logic, which faces the same peers.
Beyond 1,000 peers, all have the timing for large clusters.
All peers share one process: if that is busy for a whole core, the figures show its limit.
"""

import re
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import NamedTuple

from discoagent.model.cluster_key import write_new
from tests.agent.harness import AgentProcess, scratch_directory, start_agent
from tests.agent.keyed import KEY
from tests.benchmarks.kit.load import pause
from tests.benchmarks.kit.processes import ROOT, load_of, ran, resident
from tests.benchmarks.kit.release import codes
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.restart import TIMINGS
from tests.benchmarks.kit.swarm import SwarmProcess, peers_possible, swarm
from tests.processes import Running, isolated
from tests.releases.running import Code
from tests.waiting import wait_until

CLUSTER = "scale"
HOST = "127.0.0.2"  # on 127.0.0.1 any connection could take the agent's port during its restart
SECONDS = 8.0
START_SECONDS_MAX = 60.0
AGEING, AGEING_PAUSE = 256, 0.05  # a queue of libzmq touches all its memory with so many messages
SURVIVOR_EVERY = 20
RESTART, MOSTLY_DEAD = "restart, s of CPU time", "start among dead peers, s until ready"
WITH_DOORS = "idle with both doors, % of a core"
LOOK_AGAIN = 0.25  # each look takes some of the agent's time
SET_DOWN = re.compile(r"node (\S+): \w+ -> down")


class Goals(NamedTuple):
    """The maximum share of a core in percent, memory in MiB, and seconds until all are alive."""

    busy: float
    memory: float
    known: float


GOALS = {1_000: Goals(5, 120, 60)}


class Cost(NamedTuple):
    """A process at rest: its share of a core in percent, its memory in bytes, its descriptors."""

    busy: float
    memory: int
    descriptors: int


class Case(NamedTuple):
    """A size and a timing. `thorough`: also with doors, aged queues, and most peers dead.

    `killed`: the restart follows a SIGKILL, so the agent screens its peers' ports.
    """

    peers: int
    timing: str
    thorough: bool = False
    killed: bool = False


CASES = (
    Case(1_000, "default", thorough=True),
    Case(1_000, "default", killed=True),
    Case(2_000, "large"),
    Case(3_000, "large"),
)
Figures = dict[str, float]  # those that are compared with a baseline, by their names


def main(
    *,
    cases: Sequence[Case] = CASES,
    seconds: float = SECONDS,
    settle: float | None = None,
    ageing: int = AGEING,
    baseline: str | None = None,
) -> None:
    """Measure, and print each figure beside its floor, and the main ones beside the `baseline`."""
    possible = peers_possible()
    with codes(baseline) as each:
        for wanted in cases:
            case = wanted._replace(peers=min(wanted.peers, possible))
            if case != wanted:
                print(f"(not {wanted.peers:,}: the hard limit of file descriptors is too low)")
            # More than `down_after`, so that a silence after the restart shows.
            wait = TIMINGS[case.timing].down_after + 1 if settle is None else settle
            with swarm(CLUSTER, *case[:2]) as others, _bare_node(others.seed, case.peers) as pid:
                pause(wait / 2)
                floor = _cost(pid, seconds)
            found = [
                _measure(code, case, floor, seconds=seconds, settle=wait, ageing=ageing)
                for code in each
            ]
            if baseline is not None:
                _compare(case, *found)


def _compare(case: Case, today: Figures, earlier: Figures) -> None:
    title(f"scale: {case.peers:,} peers{', killed' * case.killed}, with the baseline as the floor")
    for name in [it for it in today if it in earlier]:
        ratio = today[name] / earlier[name]
        row(name, f"{today[name]:.2f}", f"{earlier[name]:.2f}", ratio=ratio)


def _measure(
    code: Code, case: Case, floor: Cost, *, seconds: float, settle: float, ageing: int
) -> Figures:
    """Print the figures of one case; there are none if the agent does not get through its start."""
    peers, timing, goals = case.peers, TIMINGS[case.timing], GOALS.get(case.peers)
    title(f"scale: one agent of {code.version} facing {peers:,} peers, {case.timing} timing")
    with swarm(CLUSTER, *case[:2]) as others, scratch_directory() as directory:
        write_new(directory / "key", KEY)
        start = partial(
            start_agent,
            directory,
            join=[others.seed],
            cluster=CLUSTER,
            settings={f"timing.{name}": f"{it:g}s" for name, it in asdict(timing).items()},
            arguments=["--key-file", str(directory / "key")],
            ready=False,
            tree=code.root,
        )
        with start(bind=f"{HOST}:0") as agent:
            if not _start(agent, peers, goals):
                return {}
            wait_until(lambda: others.outcome().subscribed == peers, START_SECONDS_MAX)
            pause(settle)
            began, before = time.monotonic(), ran(others.pid)
            cost = _cost(agent.pid, seconds)
            busy = 100 * (ran(others.pid) - before) / (time.monotonic() - began)
            assert _all_alive(agent, peers)
            _print_rest(cost, floor, peers, goals)
            row("idle, the swarm's share of a core", f"{busy:.1f} %")
            figures = {"idle, % of a core": cost.busy, "fresh, MiB": cost.memory / 2**20}
            if case.thorough:
                figures[WITH_DOORS] = _idle_with_doors(code, agent, seconds)
                figures["aged, MiB"] = _age(agent, others, peers, ageing)
            start = partial(start, bind=agent.bind)
            figures[RESTART] = _restart(agent, start, others, case, settle)
        if case.thorough:
            figures[MOSTLY_DEAD] = _start_among_the_dead(start, others, peers)
    return figures


def _idle_with_doors(code: Code, agent: AgentProcess, seconds: float) -> float:
    """Return the share of a core of the agent, its HTTP door and its DNS door together."""
    with ExitStack() as stack:
        pids = [agent.pid]
        for script in ("discoagent-http", "discoagent-dns"):
            flags = isolated("--socket", agent.socket, "--listen", "127.0.0.1:0")
            door = stack.enter_context(Running([*code.command(script), *flags], code.environment))
            door.line("^ready ")
            pids.append(door.process.pid)
        pause(seconds / 4)
        busy = load_of(pids, 2.5 * seconds)  # by default, two of the doors' periods of 10 s
    row("idle with both doors, share of a core", f"{busy:.1f} %")
    return busy


def _age(agent: AgentProcess, others: SwarmProcess, peers: int, rounds: int) -> float:
    """Let heartbeats and changes pass through the queues of each peer; return the MiB then."""
    with agent.raw() as raw:
        for number in range(1, rounds + 1):
            raw.ask("register", service="aged", port=number, id="a", replace=True)
            others.repeat()
            # A backlog would take memory too.
            while raw.ask("status")["counters"].get("received.DeltaMessage", 0) < number * peers:
                pause(AGEING_PAUSE)
    memory = resident(agent.pid) / 2**20
    row("memory, when the queues have aged", f"{memory:.0f} MiB")
    return memory


def _start_among_the_dead(
    start: Callable[[], AgentProcess], others: SwarmProcess, peers: int
) -> float:
    """Return the seconds until an agent is ready whose seed and most former peers are dead."""
    others.keep(SURVIVOR_EVERY)
    began = time.monotonic()
    with start() as agent:
        agent.wait_ready()
        took = time.monotonic() - began
        alive = agent.status()["members"]["alive"] - 1
    known = f"{alive} of {peers // SURVIVOR_EVERY} known"
    row(f"start with 1 of {SURVIVOR_EVERY} peers alive, until ready", f"{took:.2f} s, {known}")
    return took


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
    case: Case,
    settle: float,
) -> float:
    """Restart the agent, and print what that meant to it and its peers; return its busy time."""
    peers, timing = case.peers, TIMINGS[case.timing]
    logged, before = len(former.lines), _ran_ended() + ran(former.pid)
    began, swarm_before = time.monotonic(), ran(others.pid)
    if case.killed:
        row("restart, after", "SIGKILL")
        assert former.stop(signal.SIGKILL) == -signal.SIGKILL
    else:
        assert former.stop() == 0
    stopped, stopping = time.monotonic() - began, _ran_ended() - before
    with start() as agent:
        alive, heard, took = None, False, 0.0
        while not (alive and heard) and took < timing.restart_grace + 10:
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
        at_most("silence", seen.silence, timing.down_after, " s"),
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
    return stopping + starting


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
