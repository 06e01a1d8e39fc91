"""A steady load through the local sockets of real agents. `steady.py` lists its commands.

`python -m tests.benchmarks.kit.busy_clients join|registration|broadcast SOCKET...`
"""

import json
import random
import sched
import select
import sys
import time
from collections import deque
from contextlib import ExitStack

from tests.benchmarks.kit.load import Bare, done, record, request
from tests.benchmarks.kit.steady import BROADCAST, JOIN, POLL, PROBE, PROBE_GAP, TOPICS, Pace

ONLINE = 100  # users, beyond which joins and leaves alternate


class Clients:
    """One client for each agent."""

    def __init__(self, kind: str, askers: list[Bare]) -> None:
        self._kind, self._askers = kind, askers
        self._pace, self._random = Pace(), random.Random(0)
        self._timers = sched.scheduler(time.monotonic)
        self._live: deque[tuple[Bare, list[str]]] = deque()

    def run(self) -> None:
        """Serve until stdin is closed."""
        while True:
            self._change(self._pace.take())
            self._timers.run(blocking=False)
            if select.select([sys.stdin], [], [], POLL)[0]:
                if not (line := sys.stdin.readline()):
                    return
                print(json.dumps(self._answer(line)), flush=True)

    def _answer(self, line: str) -> object:
        match line.split():
            case ["rate", rate]:
                self._pace.set(float(rate))
            case ["probe", kind, count, hosts]:
                for number in range(int(count)):
                    asker = self._random.choice(self._askers[: int(hosts)])
                    self._timers.enter((number + 1) * PROBE_GAP, 0, _probe, (asker, kind))
            case ["entries"]:
                return [" ".join(row[:3]) for _, row in self._live]
            case ["received", name]:
                counters = (it.question("status")["counters"] for it in self._askers)
                return sum(it.get(f"received.{name}", 0) for it in counters)
            case ["agreed"]:
                nodes = self._askers[0].question("converged", wait_ms=200)["nodes"]
                return all(state == "same" for _, state, _ in nodes)
        return self._pace.made

    def _change(self, numbers: range) -> None:
        askers = self._random.choices(self._askers, k=len(numbers))
        if self._kind == BROADCAST:
            _broadcast(askers)
            return
        for number, asker in zip(numbers, askers, strict=True):
            if self._kind != JOIN:
                self._live.append((asker, asker.question("register", **record(number))["row"]))
            elif len(self._live) > ONLINE:
                owner, row = self._live.popleft()
                owner.question("untrack", topic=row[0], id=row[1])
            else:
                topic, meta = self._random.choice(TOPICS), record(number)["meta"]
                answer = asker.question("track", topic=topic, key=f"user-{number}", meta=meta)
                self._live.append((asker, answer["row"]))


def _broadcast(askers: list[Bare]) -> None:
    for asker in askers:
        payload = {"at": time.monotonic_ns(), "text": "x" * 70}
        asker.send(request(0, "broadcast", topic=TOPICS[0], event="said", payload=payload))
    for asker in askers:
        done(asker.receive())


def _probe(asker: Bare, kind: str) -> None:
    if kind == JOIN:
        asker.question("track", topic=PROBE, key=str(time.monotonic_ns()))
    else:
        asker.question("register", service=PROBE, id=str(time.monotonic_ns()))


if __name__ == "__main__":
    with ExitStack() as stack:
        clients = Clients(sys.argv[1], [stack.enter_context(Bare(it)) for it in sys.argv[2:]])
        print("ready", flush=True)
        clients.run()
