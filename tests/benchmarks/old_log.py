"""The agent's CPU time for `why`, `at` and `history` in the event log of a calm cluster.

Such a log has a row for each event. The last release writes 5,000 or 50,000 events, which are then
split into rows. Ten jobs come and go, and `db` has one event. The floor is the same log with
full rows. The growth is the time for the large log over that for the small one.

The two sizes run one after the other, so the growth includes any change in the machine's speed.
"""

import sqlite3
import statistics
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from zlib import crc32

from discoagent import Disco
from discoagent.store.database import EVENTS_TOGETHER, insert
from discoagent.store.directory import FILE_NAME
from discoagent.store.rows import pack_events, unpack_events
from tests.agent.harness import AgentProcess, scratch_directory, start_agent
from tests.benchmarks.kit import load
from tests.benchmarks.kit.processes import ran, ran_since
from tests.benchmarks.kit.report import at_most, row, title
from tests.releases.known import PREVIOUS, checkout

JOBS = 10
QUERIES: dict[str, Callable[[Disco], object]] = {
    "why db": lambda disco: disco.why_instance("db"),
    "at, a second ago": lambda disco: disco.at("-1s"),
    "at, the log's beginning": lambda disco: disco.at("-20d"),
    "history of a tenth": lambda disco: disco.history(service="job3"),
    "history of all": lambda disco: disco.history(),
}


def write_events(directory: Path, count: int, tree: Path | None, settle: float) -> Path:
    """Let an agent with the code of `tree` log about so many events; return its database."""
    with start_agent(directory, tree=tree) as agent, load.Bare(agent.socket) as asker:
        asker.question("register", **load.record(count, "db"), lifetime=["static"])
        load.pause(settle)  # for the first checkpoint
        frames = []
        for number in range(count // 2):
            record = load.record(number, f"job{number % JOBS}")
            frames.append(load.request(1, "register", **record, lifetime=["static"]))
            frames.append(load.request(1, "deregister", id=record["id"]))
        for answer in asker.pipeline(frames):
            load.done(answer)
        path = agent.state / FILE_NAME
        load.pause(settle)  # for the last one
        assert agent.stop() == 0
    return path


def regroup(path: Path, together: int) -> int:
    """Store so many events in each row of a stopped agent's log; return the number of rows."""
    with closing(sqlite3.connect(path)) as db, db:
        rows, tallies = [], []
        for (life,) in db.execute("SELECT DISTINCT life FROM events").fetchall():
            chunks = db.execute("SELECT events FROM events WHERE life = ? ORDER BY first", (life,))
            events = list(unpack_events(b"".join(it for (it,) in chunks)))
            for place in range(0, len(events), together):
                part = events[place : place + together]
                packed, first, last = pack_events(part), part[0], part[-1]
                times = first.seen_ms, last.seen_ms
                rows.append((life, first.number, last.number, *times, crc32(packed), packed))
                tallies.append((life, first.number, len(part), len(packed), False))
        db.execute("DELETE FROM events")
        db.execute("DELETE FROM tallies")
        insert(db, "events", rows)
        insert(db, "tallies", tallies)
    return len(rows)


@contextmanager
def asked(directory: Path) -> Iterator[tuple[AgentProcess, Disco]]:
    """Start today's agent on the log. It must not blame its disk."""
    with start_agent(directory) as agent, Disco(agent.socket, timeout=60) as disco:
        yield agent, disco
        assert not [it for it in agent.lines if "has not answered" in it]
        assert agent.stop() == 0


def costs(directory: Path, rounds: int) -> dict[str, float]:
    """Return the median milliseconds of each query."""
    with asked(directory) as (agent, disco):

        def cost(query: Callable[[Disco], object]) -> float:
            before = ran(agent.pid)
            assert query(disco) is not None
            return ran_since(agent.pid, before) * 1000

        return {
            name: statistics.median(cost(query) for _ in range(rounds))
            for name, query in QUERIES.items()
        }


def main(
    *,
    sizes: Sequence[int] = (5_000, 50_000),
    rounds: int = 3,
    settle: float = 2.0,
    release: bool = True,
) -> None:
    """Measure each size with full rows, and with one event in each."""
    title("old_log: the agent's CPU time, with one event in each row")
    measured = []
    for size in sizes:
        with scratch_directory() as directory:
            tree = checkout(PREVIOUS, directory) if release else None
            path = write_events(directory, size, tree, settle)
            regroup(path, EVENTS_TOGETHER)
            floors = costs(directory, rounds)
            rows = regroup(path, 1)
            measured.append(costs(directory, rounds))
        for name, ms in measured[-1].items():
            row(
                f"{name}, {rows:,} rows",
                f"{ms:,.0f} ms",
                f"{floors[name]:,.0f} ms",
                ratio=ms / floors[name],
            )
    for name in QUERIES:
        growth = measured[-1][name] / measured[0][name]
        row(
            f"{name}, growth",
            f"{growth:.1f} times",
            "-",
            at_most("growth", growth, sizes[-1] / sizes[0]),
        )
