"""The channel layer for Django Channels, across two agents, beside both layers of channels_redis.

One process sends paced messages of 100 bytes to another: to one channel, to a group of one, and to
a group of 500; then to a group of one without a pause. The figures are the CPU time of all
processes for a message, with both agents or the Redis server, and the time until the last member
has it. The floors need redis-server and `pip install channels_redis hiredis`.

Each member is a task that calls `receive`. There are no consumers or WebSockets, which cost the
same with any layer. Each figure is the median of five rounds, in which the layers take turns.
"""

import json
import shutil
import statistics
import subprocess
import sys
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack
from importlib.util import find_spec
from typing import Any, NamedTuple

from tests.agent.harness import Cluster
from tests.benchmarks.kit.processes import ran
from tests.benchmarks.kit.report import Pair, Rounds, at_most, row, times, title
from tests.ports import free_port
from tests.processes import Running

OURS = "discoagent.adapters.channels.ChannelLayer"
# Each with the multiple of its CPU time that we aim for.
FLOORS = {
    "default": ("channels_redis.core.RedisChannelLayer", 1),
    "pub/sub": ("channels_redis.pubsub.RedisPubSubChannelLayer", 2),
}


class Case(NamedTuple):
    """`count` messages in each round, with a pause of `seconds` before each."""

    name: str
    method: str
    members: int
    count: int
    seconds: float


CASES = (
    Case("a channel", "send", 1, 60, 0.01),
    Case("a group of 1", "group_send", 1, 60, 0.01),
    Case("a group of 500", "group_send", 500, 10, 0.1),
    Case("a plain loop", "group_send", 1, 300, 0),
)


class End(Running):
    """A process of `kit/layer_ends.py`."""

    def __init__(self, backend: str, **config: object) -> None:
        argv = [sys.executable, "-m", "tests.benchmarks.kit.layer_ends", backend]
        super().__init__([*argv, json.dumps(config)], stdin=subprocess.PIPE)

    def ask(self, *command: object) -> Any:
        """Execute a command, and return its answer."""
        assert self.process.stdin is not None
        seen = len(self.lines)
        print(json.dumps(command), file=self.process.stdin, flush=True)
        return json.loads(self.line("^answer (.*)", after=seen)[1])


class System:
    """A layer's processes, and what was measured of them in the present case."""

    def __init__(self, sender: End, receiver: End, between: dict[str, Running]) -> None:
        self._sender, self._receiver = sender, receiver
        self._processes = {"sender": sender, **between, "receiver": receiver}

    def begin(self, case: Case, group: str) -> None:
        """Start the readers, and send once, so that all connections are open."""
        channel = self._receiver.ask("join", group, case.members)
        self._name = channel if case.method == "send" else group
        self.delays, self.costs = Rounds(), Rounds()
        self.parts: dict[str, list[float]] = defaultdict(list)
        self._send(case._replace(count=2))

    def measure(self, case: Case) -> None:
        """Run one round."""
        before = self._ran()
        self.delays.rounds.append(self._send(case))
        costs = {name: (it - before[name]) * 1000 / case.count for name, it in self._ran().items()}
        self.costs.rounds.append([sum(costs.values())])
        for name, cost in costs.items():
            self.parts[name].append(cost)

    def _send(self, case: Case) -> list[float]:
        self._sender.ask("send", case.method, self._name, case.count, case.seconds)
        return list(self._receiver.ask("expect", case.count))

    def _ran(self) -> dict[str, float]:
        return {name: ran(it.process.pid) for name, it in self._processes.items()}


def main(*, rounds: int = 5, cases: Sequence[Case] = CASES) -> None:
    """Measure, and print each figure beside its floors."""
    title("channel_layers: two agents beside one Redis server; CPU time is for one message")
    if find_spec("channels") is None:
        row("the channel layer", "channels is not installed")
        return
    with Cluster("a", "b") as cluster, ExitStack() as stack:
        ends = (End(OURS, prefix="bench", socket=cluster[it].socket) for it in "ab")
        sender, receiver = map(stack.enter_context, ends)
        agents: dict[str, Running] = {f"agent {it}": cluster[it] for it in "ab"}
        ours = System(sender, receiver, agents)
        floors = _floors(cluster, stack)
        for number, case in enumerate(cases):
            systems = [ours, *floors.values()]
            for system in systems:
                system.begin(case, f"group-{number}")
            for system in systems * rounds:
                system.measure(case)
            _report(case, ours, floors)


def _floors(cluster: Cluster, stack: ExitStack) -> dict[str, System]:
    found = {
        "redis-server": shutil.which("redis-server"),
        "channels_redis": find_spec("channels_redis"),
    }
    if missing := [name for name, it in found.items() if it is None]:
        row("beside Redis", f"not installed: {', '.join(missing)}")
        return {}
    port = free_port()
    argv = ["redis-server", "--save", "", "--bind", "127.0.0.1", "--port", str(port)]
    server = stack.enter_context(Running([*argv, "--dir", str(cluster.directory)]))
    server.line("Ready to accept")
    # The default layer blocks for 5 s in a read, which is also the client's default timeout.
    hosts = [{"address": f"redis://127.0.0.1:{port}", "socket_timeout": None}]
    config = {"hosts": hosts, "capacity": 10_000}  # as ours; with 100 a loop may lose messages
    floors = {}
    for name, (backend, _) in FLOORS.items():
        sender, receiver = (stack.enter_context(End(backend, **config)) for _ in range(2))
        floors[name] = System(sender, receiver, {"Redis": server})
    return floors


def _report(case: Case, ours: System, floors: dict[str, System]) -> None:
    for name, floor in floors.items():
        pair = Pair(ours.costs, floor.costs)
        measured, beside = (f"{it.p50:.2f} ms" for it in pair)
        goals = [at_most("time", pair.ratio, FLOORS[name][1], "x")] if case.seconds else []
        row(f"{case.name}, CPU time; {name} layer", measured, beside, *goals, ratio=pair.ratio)
    for name, floor in floors.items():
        times(f"{case.name}, latency; {name} layer", Pair(ours.delays, floor.delays))
    if not floors:
        row(f"{case.name}, CPU time", f"{ours.costs.p50:.2f} ms")
        row(f"{case.name}, latency", f"p50 {ours.delays.p50:.3f}  p99 {ours.delays.p99:.3f} ms")
    for name, system in {"ours": ours, **floors}.items():
        parts = (f"{part} {statistics.median(it):.2f}" for part, it in system.parts.items())
        row(f"{case.name}, by process; {name}", f"{', '.join(parts)} ms")
