"""`python -m tests.benchmarks.kit.compare COMMIT`: lists, changes and a start, beside that commit.

The agent, the client and the door of each side run that side's code, and the sides take turns. Each
figure is a median, of the elapsed time and of the CPU time of all processes that take part.
"""

import compileall
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from functools import partial
from itertools import cycle

import click

from discoagent.agent.driver import Clock
from discoagent.core.entry import Kind
from discoagent.store.rows import Identity, StoredIncarnation
from discoagent.store.store import Store
from tests.benchmarks.kit import lister, load
from tests.benchmarks.kit.hosts import PATIENCE, Client
from tests.benchmarks.kit.processes import load_of, ran, ran_since, resident
from tests.benchmarks.kit.release import baseline
from tests.benchmarks.kit.report import Machine, row, title
from tests.processes import Running, isolated
from tests.releases.running import TODAY, Code, Site
from tests.waiting import wait_until

IN_ZONE_B = 100  # one instance of so many matches the filter

Costs = dict[str, float]  # by unit


class Side:
    """One code's agent with instances of one service, every second with an address of its own."""

    def __init__(self, stack: ExitStack, code: Code, count: int) -> None:
        self._code, self._count = code, count
        self._site = stack.enter_context(Site())
        self._host = self._site.host("a").start(code)
        self._client: Running | None = None
        frames = [load.request(it, "register", **_record(it)) for it in range(count)]
        with load.Bare(self._host.socket) as asker:
            for answer in asker.pipeline(frames):
                load.done(answer)

    def read(self, what: str) -> Costs:
        """Measure one of the reads of `lister`."""
        if self._client is None:
            argv = [sys.executable, "-P", lister.__file__, self._host.socket]
            self._client = Running(argv, self._code.environment, subprocess.PIPE)
            self._site.enter_context(self._client)
            self.read(what)  # it waits for the client's start
        client = self._client
        expected = len(range(0, self._count, IN_ZONE_B if what == "filter" else 1))

        def ask() -> None:
            answers = len(client.lines)
            print(what, file=client.process.stdin, flush=True)
            assert int(client.line(r"^\d+$", after=answers)[0]) == expected

        return self._costs(ask, client)

    def first_list(self) -> Costs:
        """Measure the first whole list of a new HTTP door."""
        flags = ["--socket", self._host.socket, "--listen", "127.0.0.1:0"]
        with Running(
            [*self._code.command("discoagent-http"), *isolated(*flags)], self._code.environment
        ) as door:
            port = int(door.line(r"^ready listen=\S+:(\d+)$")[1])
            with closing(Client(("127.0.0.1", port))) as client:
                wait_until(lambda: b"web" in client.get("catalog/services"))
                return self._costs(partial(client.get, "health/service/web"), door)

    def start(self) -> Costs:
        """Measure a start until the agent is ready, and stop it again."""
        host, began = self._host, time.perf_counter()
        pid = host.start(self._code).agent.process.pid
        costs = _times(began, ran(pid)) | {"MiB": resident(pid) / 2**20}
        assert host.ask("status")["instances"]["total"] == self._count
        host.stop()
        return costs

    def multiply(self, count: int) -> None:
        """Stop the agent, and copy its stored instances: registering so many takes minutes."""
        self._host.stop()
        self._count = count
        with closing(Store(self._host.state, Identity("a", "test"), wall_ms=Clock().wall_ms)) as it:
            rows = [each for each in it.recalled.entries if each.kind != Kind.SERVICE]
            models = cycle(each for each in it.recalled.entries if each.kind == Kind.SERVICE)
            rows += (next(models)._replace(id=f"instance-{number}") for number in range(count))
            life = StoredIncarnation(it.recalled.incarnation + 1, Clock().wall_ms())
            it.begin(life, rows, PATIENCE)

    def _costs(self, work: Callable[[], object], other: Running) -> Costs:
        pids = self._host.agent.process.pid, other.process.pid
        before, began = sum(map(ran, pids)), time.perf_counter()
        work()
        return _times(began, sum(map(ran, pids)) - before)


class Registrar:
    """One code's agent, with a peer of the same code. The figures are those of the agent alone."""

    def __init__(self, stack: ExitStack, code: Code) -> None:
        host, _ = stack.enter_context(Site()).cluster(code, code)
        self._pid = host.agent.process.pid
        self._asker = stack.enter_context(load.Bare(host.socket))
        self._registered = 0

    def idle(self, seconds: float) -> Costs:
        """Measure it while nothing happens."""
        return {"µs of CPU time a second": load_of([self._pid], seconds) * 10_000}

    def register(self, count: int, *, pause: float | None) -> Costs:
        """Measure a registration of so many, each after a pause; None: in a pipeline."""
        frames = load.registrations(count, self._registered)
        self._registered += count
        before = ran(self._pid)
        if pause is None:
            for answer in self._asker.pipeline(frames):
                load.done(answer)
        else:
            for frame in frames:
                load.done(self._asker.ask(frame))
                load.pause(pause)
        return {"µs of CPU time": ran_since(self._pid, before) / count * 1e6}


def _times(began: float, processor: float) -> Costs:
    return {"ms elapsed": (time.perf_counter() - began) * 1000, "ms of CPU time": processor * 1000}


def _record(number: int) -> dict[str, object]:
    address = f"10.1.{number // 256 % 256}.{number % 256}" if number % 2 else None
    meta = {"zone": "a" if number % IN_ZONE_B else "b", "weight": "10"}
    return load.record(number, "web") | {"address": address, "meta": meta}


def _compare[T](figure: str, sides: Sequence[T], turns: int, measure: Callable[[T], Costs]) -> None:
    both = list(zip(*([measure(side) for side in sides] for _ in range(turns)), strict=True))
    for unit in both[0][0]:
        ours, theirs = (statistics.median(it[unit] for it in side) for side in both)
        row(figure, f"{ours:,.0f} {unit}", f"{theirs:,.0f} {unit}", ratio=ours / theirs)


def _compare_changes(sides: Sequence[Registrar], count: int, turns: int) -> None:
    _compare("an idle agent", sides, turns, partial(Registrar.idle, seconds=count / 250))
    for figure, number, pause in (
        ("a registration after 10 ms of quiet", max(count // 10, 1), 0.01),
        ("a registration right after the last", count, 0.0),
        ("a registration in a pipeline", 4 * count, None),
    ):
        _compare(figure, sides, turns, partial(Registrar.register, count=number, pause=pause))


@click.command(context_settings={"show_default": True})
@click.argument("commit")
@click.option("--listed", type=click.IntRange(0), default=10_000, help="Instances; 0: no lists.")
@click.option("--stored", type=click.IntRange(0), default=100_000, help="Instances; 0: no starts.")
@click.option("--changes", type=click.IntRange(0), default=1_000, help="In a turn; 0: none.")
@click.option("--turns", type=click.IntRange(1), default=5, help="Measurements of each figure.")
def main(commit: str, listed: int, stored: int, changes: int, turns: int) -> None:
    """Measure long lists, registrations and a start, by turns with the code of COMMIT."""
    compileall.compile_dir(TODAY.root / "discoagent", quiet=1)
    machine = Machine()
    title(f"lists, changes and a start; the floor is {commit}")
    with baseline(commit) as earlier, ExitStack() as stack:
        if listed:
            sides = [Side(stack, code, listed) for code in (TODAY, earlier)]
            for what in lister.READS:
                _compare(f"list {listed:,}: {what}", sides, turns, partial(Side.read, what=what))
            _compare("the first list of an HTTP door", sides, turns, Side.first_list)
            stack.close()
        if changes:
            _compare_changes([Registrar(stack, code) for code in (TODAY, earlier)], changes, turns)
            stack.close()
        if stored:
            sides = [Side(stack, code, 2) for code in (TODAY, earlier)]
            for side in sides:
                side.multiply(stored)
            _compare(f"start with {stored:,}", sides, turns, Side.start)
    print(machine.note())


if __name__ == "__main__":
    main()
