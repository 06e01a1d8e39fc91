"""A user's `get` while another user floods the agent: 500 requests under way all the time.

The floor is the same `get` in the same round without the flood. Then the same beside 40 clients
that ask for long lists and read nothing, with the memory that they cost.
"""

import multiprocessing
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from multiprocessing.synchronize import Event

from tests.agent.harness import AgentProcess, Cluster
from tests.agent.users import STRANGER
from tests.benchmarks.kit import load
from tests.benchmarks.kit.processes import resident
from tests.benchmarks.kit.report import Pair, Rounds, at_most, row, timed, times, title

ROUNDS = 5
SAMPLES = 500
ENTRIES = 10_000
MUTE = 40
SERVICE = "web"


def main(*, rounds: int = ROUNDS, samples: int = SAMPLES, entries: int = ENTRIES) -> None:
    """Measure, and print each figure beside its floor."""
    title(f"flood: one user's get beside others, {entries:,} instances")
    settings = {"socket_mode": "0666"}
    with (
        Cluster("a", settings=settings) as cluster,
        load.fill(cluster["a"], entries, SERVICE) as asker,
    ):
        agent = cluster["a"]
        question = load.request(1, "get", id=f"{SERVICE}/instance-1")
        ask = timed(partial(asker.ask, question))
        pair = Pair(Rounds(), Rounds())
        for _ in range(rounds):
            _measure(pair.floor, ask, samples)
            with flooding(agent, question):
                _measure(pair.figure, ask, samples)
        times("get beside a flood of gets", pair, at_most("p99", pair.figure.p99, 5, " ms"))
        before = resident(agent.pid)
        pair = Pair(Rounds(), pair.floor)
        with ExitStack() as mute:
            for _ in range(MUTE):
                silent = mute.enter_context(load.Bare(agent.socket, window=1))
                for _ in range(20):
                    silent.send(load.request(1, "list"))
            for _ in range(rounds):
                _measure(pair.figure, ask, samples)
            cost = (resident(agent.pid) - before) / 2**20
        times(f"get beside {MUTE} mute readers", pair, at_most("p99", pair.figure.p99, 5, " ms"))
        row("memory of the mute readers", f"{cost:.0f} MiB", "-", at_most("MiB", cost, 200))


def _measure(rounds: Rounds, ask: Callable[[], float], samples: int) -> None:
    rounds.begin()
    for _ in range(samples):
        rounds.add(ask())


@contextmanager
def flooding(agent: AgentProcess, question: bytes) -> Iterator[None]:
    """Ask as fast as the agent answers, from a process of another user, with a window of 500."""
    context = multiprocessing.get_context("fork")
    begun = context.Event()
    process = context.Process(target=_ask_for_ever, args=(agent.socket, question, begun))
    process.start()
    try:
        assert begun.wait(load.PATIENCE_MS / 1000)
        yield
    finally:
        process.kill()
        process.join()


def _ask_for_ever(path: str, question: bytes, begun: Event) -> None:
    if os.geteuid() == 0:
        os.setgid(STRANGER)
        os.setuid(STRANGER)
    with load.Bare(path) as asker:
        asker.pipeline([question] * 500)
        begun.set()
        while True:
            asker.pipeline([question] * 5_000)
