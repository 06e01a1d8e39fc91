"""The cost of counting lookups: in the cheapest answers, and in a report of a full table.

With `--baseline`, the floor of an answer is the agent and door of that commit. They take turns.
"""

import http.client
import statistics
from contextlib import ExitStack, closing
from functools import partial

import dns.message

from discoagent import Disco
from discoagent.agent.lookups.counts import ROWS_MAX
from tests.agent.harness import Cluster, scratch_directory, start_agent
from tests.benchmarks.door_weight import running_door
from tests.benchmarks.kit import load, release
from tests.benchmarks.kit.catalog_world import Http
from tests.benchmarks.kit.processes import ran
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.kit.stall_meter import stall_meter
from tests.benchmarks.large_services import query_cost, registration
from tests.releases.running import TODAY

INSTANCES = 3
RATIO_MAX, STALL_MS_MAX = 1.05, 50
PATHS = ("/v1/health/service/web?passing", "/v1/instances?service=web")


def main(*, answers=1_000, rounds=31, rows=ROWS_MAX, baseline=None):
    """Measure, and print each figure."""
    title(f"counting: the floor is {baseline}" if baseline else "counting")
    with release.codes(baseline) as codes, ExitStack() as stack:
        sides = [_costs(stack, code, answers) for code in codes]
        for figure in sides[0]:
            taken = [[side[figure]() for side in sides] for _ in range(1 + rounds)][1:]
            costs = [f"{statistics.median(it):.1f} us" for it in zip(*taken, strict=True)]
            if baseline is None:
                row(figure, costs[0])
                continue
            ratio = statistics.median(ours / floor for ours, floor in taken)
            row(figure, *costs, at_most("each", ratio, RATIO_MAX, "x floor"), ratio=ratio)
    _full_table(rows)


def _costs(stack, code, answers):
    """Start a host; return for each figure a function that gives the microseconds of an answer."""
    agent = stack.enter_context(
        start_agent(stack.enter_context(scratch_directory()), tree=code.root)
    )
    client = stack.enter_context(load.Bare(agent.socket))
    for answer in client.pipeline([registration(it, "web") for it in range(INSTANCES)]):
        load.done(answer)

    def cost(pid, ask):
        before = ran(pid)
        for _ in range(answers):
            ask()
        return (ran(pid) - before) / answers * 1e6

    queries = [dns.message.make_query("web.service.consul", "A").to_wire()] * answers * 5
    dns_door = stack.enter_context(running_door(agent.socket, code, "dns"))
    pid, port = stack.enter_context(running_door(agent.socket, code, "http"))
    web = Http(stack.enter_context(closing(http.client.HTTPConnection("127.0.0.1", port))))
    return {
        "DNS, from the cache": partial(query_cost, *dns_door, queries),
        **{path: partial(cost, pid, partial(web.ask, path)) for path in PATHS},
        "`list`, in the agent": partial(cost, agent.pid, partial(load.rows, client, "web")),
    }


def _full_table(rows):
    """Each service has one row, and one follower."""
    with Cluster("a") as cluster, ExitStack() as stack:
        agent, names = cluster["a"], [f"s{it}" for it in range(rows)]
        client = stack.enter_context(load.Bare(agent.socket))
        for answer in client.pipeline([registration(*it) for it in enumerate(names)]):
            load.done(answer)
        for first in range(0, rows, 500):
            some = [[name, 1, 1, 1] for name in names[first : first + 500]]
            client.question("report-lookups", via="socket", rows=some)
        pid, port = stack.enter_context(running_door(agent.socket, TODAY, "http"))
        web = Http(stack.enter_context(closing(http.client.HTTPConnection("127.0.0.1", port))))
        disco = stack.enter_context(Disco(agent.socket, timeout=60))
        longest = stack.enter_context(stall_meter(agent))
        assert len(disco.lookups()["lookups"]) == rows
        stall, before = longest(), ran(pid)
        goal = at_most("stall", stall, STALL_MS_MAX, " ms")
        row(f"`lookups` with {rows:,} rows: longest stall", f"{stall:.0f} ms", "-", goal)
        size = len(web.ask("/metrics"))
        row("/metrics then: the door's CPU time", f"{ran(pid) - before:.2f} s, {size:,} bytes")
