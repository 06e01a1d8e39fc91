"""The longest stalls of agents with 20,000 instances, in work that concerns many of them at once.

`idle-rule` is a rule that selects none of a large service. `mass-exit` is the exit of a process
with half of the instances. `remote-catalog` is a query for all services of another datacenter.
A stall is the CPU time of an agent's event loop while one `ping` waits.
"""

import sys
import time
from contextlib import ExitStack

from tests.agent.harness import Cluster
from tests.agent.sites import Sites
from tests.benchmarks.kit import load
from tests.benchmarks.kit.processes import main_thread_ran
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.stall_meter import stall_meter
from tests.processes import Running
from tests.waiting import wait_until

STALL_MS_MAX = 50
PATIENCE = 300.0  # seconds
CASES = ("idle-rule", "mass-exit", "remote-catalog")


def main(cases=CASES, instances=20_000, seconds=None):
    """Measure, and print each figure."""
    title(f"stalls: {instances:,} instances")
    if "idle-rule" in cases:
        _idle_rule(instances)
    if "mass-exit" in cases:
        _mass_exit(instances)
    if "remote-catalog" in cases:
        _remote_catalog(instances, seconds or 15.0)


def _stall_row(what, stall):
    row(what, f"{stall:.0f} ms", "-", at_most("stall", stall, STALL_MS_MAX, " ms"))


def _change(client, requests):
    for answer in client.pipeline(requests):
        load.done(answer)


def _idle_rule(instances):
    """A rule names a service with half of the instances, and a tag that none of them has."""
    half = instances // 2
    with Cluster("a") as cluster, cluster["a"].raw() as ops:
        agent = cluster["a"]
        with load.fill(agent, half, "big"), load.fill(agent, half, first=half):
            load.pause(instances / 5_000)  # until they are stored
        with stall_meter(agent) as stall:
            began = main_thread_ran(agent.pid)
            rule = {"action": "pause", "service": "big", "tags": ["green"], "in_advance": True}
            ops.ask("change-traffic", **rule)
            took = 1000 * (main_thread_ran(agent.pid) - began)
            row(f"a rule that selects none of {half:,}: CPU time", f"{took:.0f} ms")
            _stall_row("its longest stall", stall())


def _mass_exit(instances):
    """A process with half of the instances ends, and an operator has set their maintenance."""
    half = instances // 2
    with (
        Cluster("a") as cluster,
        load.fill(cluster["a"], half, first=half) as ops,
        Running([sys.executable, "-c", "import time; time.sleep(3600)"]) as owner,
    ):
        records = [load.record(it, "big") for it in range(half)]
        lifetime = ["process", owner.process.pid]
        requests = [load.request(1, "register", **it, lifetime=lifetime) for it in records]
        requests += [load.request(1, "maint", on=True, id=f"big/{it['id']}") for it in records]
        _change(ops, requests)
        load.pause(instances / 5_000)
        with stall_meter(cluster["a"]) as stall:
            owner.kill()
            wait_until(lambda: cluster["a"].status()["instances"]["total"] == half, PATIENCE)
            load.pause(instances / 5_000)
            _stall_row(f"a process with {half:,} in maintenance exits", stall())


def _remote_catalog(instances, seconds):
    """An agent of east asks for all services of west, which have two instances each."""
    with Sites("east", "west") as sites, ExitStack() as stack:
        sites.wait_reachable("east")
        asking, owner = sites["east"]["a"], sites["west"]["a"]
        agents = {
            "the asking agent": asking,
            "the importing gateway": sites["east"]["g1"],
            "the exporting gateway": sites["west"]["g1"],
        }
        records = (load.record(it, f"s{it // 2}") for it in range(instances))
        changer = stack.enter_context(load.Bare(owner.socket))
        _change(changer, [load.request(1, "register", **it) for it in records])
        load.until_held([sites["west"]["g1"]], instances)
        load.pause(instances / 5_000)
        stalls = {name: stack.enter_context(stall_meter(it)) for name, it in agents.items()}
        with load.Bare(asking.socket) as asker:
            began = time.perf_counter()
            asker.question("services", dc="west", wait_ms=60_000)
            row("the first `services?dc`", f"{1000 * (time.perf_counter() - began):.0f} ms")
        for name, stall in stalls.items():
            _stall_row(f"its stall of {name}", stall())
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            changer.question("register", service="changing", port=80)
            changer.question("deregister", id="changing")
            load.pause(0.1)
        for name, stall in stalls.items():
            _stall_row(f"later stalls of {name}", stall())
