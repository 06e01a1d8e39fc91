"""The cost of a traffic rule: until a watcher sees it, for many instances, and among many peers.

The first figure runs from the request at one agent, over the instance's agent, to a watcher on a
third. A stall is the CPU time of the agent's event loop while one `ping` waits. The last rows
have one agent among 1,000 synthetic peers with a key, each of which acknowledges the change.
"""

import statistics
import time
from itertools import cycle, islice

from tests.agent.harness import Cluster
from tests.agent.keyed import KeyedCluster
from tests.benchmarks.kit.load import fill, pause, until_held
from tests.benchmarks.kit.processes import ran
from tests.benchmarks.kit.programs import program
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.stall_meter import stall_meter
from tests.benchmarks.kit.swarm import peers_possible
from tests.waiting import wait_until

MEDIAN_MS_MAX, STALL_MS_MAX, CPU_SECONDS_MAX = 20, 50, 0.3
PATIENCE = 300.0  # seconds


def main(samples=100, instances=2_000, peers=1_000, seconds=5.0):
    """Measure, and print each figure."""
    title("steering: changes of one traffic rule")
    with Cluster("ops", "owner", "watcher") as cluster:
        _to_a_watcher(cluster, samples)
        _many_instances(cluster, instances)
    _many_peers(peers, seconds)


def _changes(service, count):
    """Return the arguments of pauses and their ends, in turn."""
    pausing = {"action": "pause", "service": service, "force": True, "in_advance": True}
    return islice(cycle((pausing, {"action": "resume", "service": service})), count)


def _to_a_watcher(cluster, samples):
    with (
        cluster["ops"].raw() as ops,
        cluster["owner"].raw() as owner,
        cluster["watcher"].raw() as raw,
    ):
        events = raw.watch("api")
        owner.register("api", port=80)
        events.until(lambda it: it.kind == "added")
        seen, answered = [], []
        for arguments in _changes("api", samples):
            pause(0.05)
            began = time.perf_counter()
            number = ops.send("change-traffic", **arguments)
            events.until(lambda it: it.cause == "traffic")
            seen.append(1000 * (time.perf_counter() - began))
            ops.answer_to(number)
            answered.append(1000 * (time.perf_counter() - began))
    median = statistics.median(seen)
    goal = at_most("median", median, MEDIAN_MS_MAX, " ms")
    row("to a watcher on a third host", f"p50 {median:.1f} ms, max {max(seen):.1f} ms", "-", goal)
    row("to the answer, with its sync", f"p50 {statistics.median(answered):.1f} ms")


def _many_instances(cluster, instances):
    owner = cluster["owner"]
    with fill(owner, instances, "big"), cluster["ops"].raw() as ops:
        until_held(list(cluster.agents.values()), instances)
        with stall_meter(owner) as at_owner, stall_meter(cluster["ops"]) as at_ops:
            for arguments in _changes("big", 2):
                began = time.perf_counter()
                assert ops.ask("change-traffic", **arguments)["applied"] == ["owner"]
                took = 1000 * (time.perf_counter() - began)
                row(f"{arguments['action']} of {instances:,} instances", f"{took:.0f} ms")
            for name, stall in (("their agent", at_owner()), ("the author", at_ops())):
                goal = at_most("stall", stall, STALL_MS_MAX, " ms")
                row(f"longest stall of {name}", f"{stall:.0f} ms", "-", goal)


def _many_peers(peers, seconds):
    peers = min(peers, peers_possible())
    with program("ruled_swarm", "test", peers) as others, KeyedCluster() as cluster:
        agent = cluster.start("a", join=[others.greeting])
        wait_until(lambda: agent.status()["members"].get("alive") == peers + 1, PATIENCE)
        time.sleep(2 * seconds)  # until it has settled, and all peers have connected

        def cpu_seconds(work):
            before, end = ran(agent.pid), time.monotonic() + seconds
            work()
            time.sleep(max(0.0, end - time.monotonic()))
            return ran(agent.pid) - before

        with agent.raw() as raw:

            def change(arguments):
                assert len(raw.ask("change-traffic", **arguments)["applied"]) == peers + 1

            idle = cpu_seconds(lambda: None)
            costs = [cpu_seconds(lambda it=it: change(it)) - idle for it in _changes("api", 4)]
            cost, later = statistics.median(costs), cpu_seconds(lambda: None)
            with stall_meter(agent) as longest:
                for it in _changes("api", 2):
                    change(it)
                stall = longest()
    goal = at_most("CPU time", cost, CPU_SECONDS_MAX, " s")
    row(f"a change among {peers:,} peers: CPU time", f"{cost:.2f} s", "-", goal)
    row("its longest stall", f"{stall:.0f} ms", "-", at_most("stall", stall, STALL_MS_MAX, " ms"))
    row("idle afterwards, beside before", f"{later / seconds:.1%}", f"{idle / seconds:.1%}")
