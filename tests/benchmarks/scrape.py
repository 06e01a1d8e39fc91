"""The CPU time that a scrape of `/metrics/cluster` costs the HTTP door and its agent.

500 services have 5,000 instances. The floor is `/v1/services`, which has the same counts as JSON.
"""

from discoagent import Disco
from tests.agent.harness import Cluster
from tests.benchmarks.kit import load
from tests.benchmarks.kit.processes import ran
from tests.benchmarks.kit.report import at_most, in_turns, row, times, title
from tests.doors.door import HttpDoor
from tests.waiting import wait_until

PATH = "/metrics/cluster"
SCRAPE_MS = 20


def main(*, services: int = 500, each: int = 10, rounds: int = 5, samples: int = 40) -> None:
    """Measure with passing instances, and with others, whose state takes longer to read."""
    count = services * each
    with Cluster("a") as cluster, load.Bare(cluster["a"].socket) as asker:
        records = (load.record(it, f"service-{it % services}") for it in range(count))
        for answer in asker.pipeline([load.request(1, "register", **it) for it in records]):
            load.done(answer)
        title(f"scrape: {services:,} services with {count:,} instances")
        with HttpDoor(cluster["a"].socket) as door, Disco(cluster["a"].socket, timeout=60) as disco:
            pids = door.process.pid, cluster["a"].pid

            def cost(path: str) -> float:
                before = sum(map(ran, pids))
                assert door.ask(path).status == 200
                return (sum(map(ran, pids)) - before) * 1000

            def measure(state: str) -> None:
                line = f'state="{state}"}} {each}\n'.encode()
                wait_until(lambda: door.ask(PATH).body.count(line) == services)
                pair = in_turns(rounds, samples, lambda: cost(PATH), lambda: cost("/v1/services"))
                goal = at_most("p50", pair.figure.p50, SCRAPE_MS, " ms")
                times(f"a scrape, all instances {state}", pair, goal)

            measure("passing")
            row("the size of its answer", f"{len(door.ask(PATH).body) / 1024:.0f} KiB")
            disco.maint()
            measure("maint")
