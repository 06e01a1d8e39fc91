"""200 real agents with a cluster key: they agree, a tenth restarts, and a twentieth is killed.

Each agent has one static instance, and a watch of all. The restart must cause no event, and each
watch must then show the removal of the killed agents' instances, and nothing else. One machine
cannot restart so many agents within the default grace, so every time in `[timing]` is lengthened
by `--factor`. The floor of memory and descriptors is the first agent while it is alone.

The agents start four at a time. One that has joined gets `nice` 10, because one that starts would
otherwise get little more CPU time than each idle peer. They agree when each lists exactly the
running agents, in their present incarnations, and exactly their instances.

On two cores this needs `--factor 10`, about 25 minutes and 12 GB. The idle agents take one of the
cores, so the times say little about separate hosts. If an agent misses `restart_grace`, or the wave
of restarts does not end, raise the factor.
"""

import os
import resource
import signal
import statistics
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from contextlib import ExitStack, suppress
from dataclasses import asdict
from typing import Any

from discoagent.core.timing import Timing
from discoagent.model.instance import ServiceEvent
from tests.agent.harness import AgentProcess, scratch_directory
from tests.benchmarks.kit.keyed_mesh import KeyedMesh
from tests.benchmarks.kit.load import pause
from tests.benchmarks.kit.processes import load_of, proportional, ran, resident
from tests.benchmarks.kit.release import codes
from tests.benchmarks.kit.report import at_most, row, title
from tests.releases.running import Code

AGENTS = 200
FACTOR = 5.0
NICE = 10  # of the agents that have joined
SERVICE = "web"
STARTING_MAX = 4  # agents that have not met the earlier ones yet; enough to keep two cores busy
GRACES = 3  # for which each step may wait, in units of `restart_grace`
LOOK_AGAIN = 0.5  # each look takes some of an agent's time
PROGRESS_SECONDS = 10.0
REST_RATIO, REST_POINTS = 1.2, 10  # the load at rest, compared with that before the restart
MIB = 2**20


def main(*, agents: int = AGENTS, factor: float = FACTOR, baseline: str | None = None) -> None:
    """Measure, and print each figure as soon as it is known; also for the commit `baseline`."""
    with codes(baseline) as each:
        for code in each:
            _measure(code, agents, factor)


def _measure(code: Code, agents: int, factor: float) -> None:
    timing = {name: seconds * factor for name, seconds in asdict(Timing()).items()}
    settings = {f"timing.{name}": f"{seconds:g}s" for name, seconds in timing.items()}
    title(f"mesh: {agents} real agents of {code.version} with a key, [timing] x {factor:g}")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    nodes = [f"n{number}" for number in range(agents)]
    with scratch_directory() as directory, ExitStack() as stack:
        run = _Run(KeyedMesh(directory, stack, settings, code.root), Timing(**timing), stack)
        try:
            run.start(nodes)
            idle = run.rest()
            run.restart(nodes[1::10], idle)  # the first one is the seed
            run.kill(nodes[2::20])
        finally:
            for agent in run.mesh.agents.values():  # at once, or the rest would react to each end
                agent.signal(signal.SIGKILL)


class _Watch:
    """A watch of the service on one agent. Its events wait in the connection until `read`."""

    def __init__(self, agent: AgentProcess, stack: ExitStack) -> None:
        self.raw = stack.enter_context(agent.raw())
        self.events: list[tuple[str, str | None]] = []  # the kind and the node of each
        self._number = self.raw.send("watch", services=[SERVICE], wait_ms=60_000)
        self._synced = False

    def read(self) -> list[tuple[str, str | None]]:
        """Return all events since `synced`."""
        while self.raw.socket.poll(0):
            _, status, body = self.raw.receive()
            assert status not in (0, 1), f"a watch has ended: {body}"
            for event in map(ServiceEvent.from_row, body):
                if self._synced:
                    instance = event.instance or event.before
                    self.events.append((event.kind, instance and instance.node))
                self._synced |= event.kind == "synced"
            if body:
                self.raw.send("more", watch=self._number, batches=1)
        return self.events

    def is_synced(self) -> bool:
        """Return whether the instances that were there at its start have arrived."""
        self.read()
        return self._synced


class _Run:
    """The steps of the benchmark. A step that runs out of patience says so, and the next begins."""

    def __init__(self, mesh: KeyedMesh, timing: Timing, stack: ExitStack) -> None:
        self.mesh = mesh
        self._timing = timing
        self._patience = GRACES * timing.restart_grace
        self._stack = stack
        self._began = self._printed = time.monotonic()
        self._watches: dict[str, _Watch] = {}
        self._incarnations: dict[str, int] = {}
        self._alone = 0, 0  # the memory and the descriptors of an agent without peers

    def start(self, nodes: list[str]) -> None:
        """Start a few at a time: an overloaded agent would repeat its greetings."""
        seed = self._start(nodes[0])
        seed.wait_ready()
        self._register(seed.node)
        self._alone = resident(seed.pid), seed.files
        starting: dict[str, float] = {}
        for node in nodes[1:]:
            while len(starting) >= STARTING_MAX:
                self._admit(starting)
            self._start(node)
            starting[node] = time.monotonic() + self._timing.down_after
        while starting:
            self._admit(starting)
        self._agree("start", self._began)
        row("start: CPU time of all", f"{sum(map(ran, self.mesh.pids)):.0f} s")
        row("start: verdicts `down`", f"{len(self.mesh.downs()):,}")

    def _start(self, node: str) -> AgentProcess:
        agent = self.mesh.start(node)
        agent.deadline = self._patience
        return agent

    def _admit(self, starting: dict[str, float]) -> None:
        """Give an instance to those that have met the earlier agents, or have had their time."""
        pause(LOOK_AGAIN / 2)
        for node, until in list(starting.items()):
            status = self._ask(node, "status")
            met = status and status["members"].get("alive", 0) > int(node[1:])
            if status and (met or time.monotonic() > until) and self._register(node):
                del starting[node]
                _lower_priority(self.mesh.agents[node].pid)
        self._progress(f"{len(self.mesh.agents) - len(starting)} agents have joined")

    def _register(self, node: str) -> bool:
        instance = {"service": SERVICE, "id": node, "port": 80, "lifetime": ["static"]}
        return self._ask(node, "register", **instance, replace=True) is not None

    def rest(self) -> float:
        """Print what an agent takes at rest; return the share of a core of all, in percent."""
        pause(2 * self._timing.heartbeat_interval)
        pids = self.mesh.pids
        idle = load_of(pids, 2 * self._timing.heartbeat_interval)
        row("at rest: share of a core", f"{idle / len(pids):.2f} % each, {idle:.0f} % in all")
        memory, files = self._alone
        _each("at rest: RSS of each", [resident(it) / MIB for it in pids], " MiB", memory / MIB)
        _each("at rest: PSS of each", [proportional(it) / MIB for it in pids], " MiB")
        counts = [agent.files for agent in self.mesh.agents.values()]
        _each("at rest: descriptors of each", counts, "", files)
        return idle

    def restart(self, nodes: list[str], idle: float) -> None:
        """Stop these agents at once, and start each again as soon as it has ended."""
        step, began = f"{len(nodes)} restart", time.monotonic()
        for node in nodes:
            del self._incarnations[node], self._watches[node]
            self.mesh.agents[node].signal(signal.SIGTERM)

        def started_again(node: str) -> bool:
            if self.mesh.agents[node].process.poll() is None:
                return False
            assert self.mesh.agents[node].code() == 0  # its log is judged at the end
            self._start(node)
            return True

        assert not self._wait("have not ended", nodes, started_again, every=True)
        self._agree(step, began)
        most, until = REST_RATIO * idle + REST_POINTS, time.monotonic() + self._timing.down_after
        while (load := load_of(self.mesh.pids, self._timing.heartbeat_interval)) > most:
            if time.monotonic() > until:
                break
        rests = "" if load <= most else "not in "
        row(f"{step}: at rest", f"{rests}{time.monotonic() - began:.0f} s, {load:.0f} % of a core")
        events = Counter(kind for it in self._watches.values() for kind, _ in it.read())
        lasting = len(self._watches) - len(nodes)
        _none(f"{step}: events", events.total(), f"in {lasting} watches", events)
        _none(f"{step}: verdicts `down`", len(self.mesh.downs()))
        for watch in self._watches.values():
            watch.events.clear()

    def kill(self, nodes: list[str]) -> None:
        """Kill these agents. Their host still answers, so they stay for `restart_grace`."""
        step, began = f"{len(nodes)} killed", time.monotonic()
        for node in nodes:
            self.mesh.agents[node].signal(signal.SIGKILL)
        for node in nodes:
            self.mesh.agents.pop(node).code()
            del self._incarnations[node], self._watches[node]
        wanted = Counter(("removed", node) for node in nodes)

        def has_all(node: str) -> bool:
            return not wanted - Counter(self._watches[node].read())

        late = self._wait("watches lack a removal", self._watches, has_all, every=True)
        took, grace = time.monotonic() - began, self._timing.restart_grace
        row(
            f"{step}: all watches have the removals",
            f"{len(late)} have not in {took:.0f} s" if late else f"{took:.0f} s",
            f"{grace:g} s, restart_grace",
            at_most("late", len(late), 0),
            ratio=took / grace,
        )
        self._agree(step, began)
        pause(self._timing.heartbeat_interval)
        seen = [Counter(it.read()) for it in self._watches.values()]
        others = Counter(kind for it in seen for kind, _ in (it - wanted).elements())
        removals = sum((it & wanted).total() for it in seen)
        _none(f"{step}: other events", others.total(), f"beside {removals:,} removals", others)
        false = [node for _, node in self.mesh.downs() if node not in nodes]
        _none(f"{step}: verdicts `down` on others", len(false))

    def _agree(self, step: str, began: float) -> None:
        """Wait until each agent has exactly the running ones alive, and their instances."""
        nodes = list(self.mesh.agents)
        new = [node for node in nodes if node not in self._watches]
        self._wait("agents do not answer", new, self._identify)
        late = self._wait("agents have not agreed", nodes, self._agrees)
        took = time.monotonic() - began
        measured = f"{len(late)} do not in {took:.0f} s" if late else f"{took:.0f} s"
        row(f"{step}: all {len(nodes)} agree", measured, "-", at_most("late", len(late), 0))
        self._watches |= {node: _Watch(self.mesh.agents[node], self._stack) for node in new}
        assert not self._wait(
            "watches are not synced", new, lambda it: self._watches[it].is_synced()
        )

    def _identify(self, node: str) -> bool:
        if status := self._ask(node, "status"):
            self._incarnations[node] = status["incarnation"]
        return bool(status)

    def _agrees(self, node: str) -> bool:
        members = (self._ask(node, "members") or {}).get("members", [])
        alive = {it["node"]: it["incarnation"] for it in members if it["state"] == "alive"}
        if alive == self._incarnations:
            with suppress(TimeoutError), self.mesh.agents[node].raw() as asker:
                return Counter(it.node for it in asker.list(SERVICE)) == Counter(list(alive))
        return False

    def _wait(
        self, words: str, nodes: Iterable[str], holds: Callable[[str], bool], *, every: bool = False
    ) -> list[str]:
        """Wait until it has held for each node; return those for which it has not.

        A question takes an agent's time, so a round ends at the first no, unless `every` is set.
        """
        left, until = list(nodes), time.monotonic() + self._patience
        while True:
            over = time.monotonic() > until
            for node in list(left):
                if holds(node):
                    left.remove(node)
                elif not (every or over):
                    break
            if over or not left:
                return left
            self._progress(f"{'' if every else 'up to '}{len(left)} {words}, such as {left[0]}")
            pause(LOOK_AGAIN)

    def _ask(self, node: str, operation: str, **arguments: Any) -> Any:
        """Return an agent's answer, or None if it is not ready yet, or too busy."""
        agent = self.mesh.agents[node]
        assert agent.process.poll() is None, "\n".join([f"{node} has ended:", *agent.lines[-20:]])
        if any(line.startswith("ready ") for line in agent.lines):
            with suppress(TimeoutError), agent.raw() as asker:
                return asker.ask(operation, **arguments)
        return None

    def _progress(self, text: str) -> None:
        if (now := time.monotonic()) >= self._printed + PROGRESS_SECONDS:
            self._printed = now
            print(f"{'':>7}  ({now - self._began:.0f} s: {text})", flush=True)


def _lower_priority(pid: int) -> None:
    """Let agents that start get more of the cores than this one, as on hosts of their own."""
    for thread in os.listdir(f"/proc/{pid}/task"):
        with suppress(ProcessLookupError):
            os.setpriority(os.PRIO_PROCESS, int(thread), NICE)


def _each(figure: str, values: Collection[float], unit: str, alone: float | None = None) -> None:
    median = statistics.median(values)
    measured = f"{median:,.0f}{unit}, at most {max(values):,.0f}"
    if alone is None:
        row(figure, measured)
    else:
        row(figure, measured, f"{alone:,.0f}{unit} alone", ratio=median / alone)


def _none(figure: str, count: int, words: str = "", kinds: Counter[str] | None = None) -> None:
    measured = f"{count:,} {words} {dict(kinds) if kinds else ''}".strip()
    row(figure, measured, "-", at_most("count", count, 0))
