"""The DNS door's CPU time for a query that it has answered before.

With `--baseline`, the floor is the door of that commit. Both follow one agent, and take turns.
A further door has `a_record_limit`. Its floors are the unlimited answer, and a small service.

The instances have IP addresses. If one had a host name, each query would read all addresses of the
service, with or without a limit.
"""

import statistics
from contextlib import ExitStack
from itertools import cycle, islice

import dns.message

from tests.agent.harness import Cluster, scratch_directory
from tests.benchmarks.door_weight import running_door
from tests.benchmarks.kit import load, release
from tests.benchmarks.kit.report import at_most, row, title
from tests.benchmarks.large_services import query_cost, registration

EACH, LARGE = 20, 200  # instances
LIMIT = 3

Door = tuple[int, int]  # its pid and its port
Turn = tuple[Door, list[bytes]]  # with the queries that it gets


def main(
    *,
    names: int = 300,
    crowd: int = 2_000,
    queries: int = 3_000,
    rounds: int = 15,
    baseline: str | None = None,
) -> None:
    """Measure each kind of query, and print its median."""
    services = [f"s{it}" for it in range(names)]
    cases = {  # the services, the type, and the highest ratio to the baseline
        f"A, {EACH} instances": (["s0"], "A", 1.2),
        f"A, {names} names in turn": (services, "A", 1.2),
        f"SRV, {EACH} instances": (["s0"], "SRV", None),
        f"A, {LARGE} instances, truncated": (["large"], "A", None),
        f"SRV, {LARGE} instances, truncated": (["large"], "SRV", None),
    }
    with release.codes(baseline) as codes, Cluster("a") as cluster, ExitStack() as stack:
        path = cluster["a"].socket
        instances = services * EACH + ["large"] * LARGE + ["crowd"] * crowd
        frames = [registration(*it) for it in enumerate(instances)]
        for answer in stack.enter_context(load.Bare(path)).pipeline(frames):
            load.done(answer)
        doors = [stack.enter_context(running_door(path, it, "dns")) for it in codes]
        title(f"repeated_queries: the floor is {baseline}" if baseline else "repeated_queries")
        for figure, (asked, kind, most) in cases.items():
            packets = list(islice(cycle(_query(it, kind) for it in asked), queries))
            _compare(figure, [(it, packets) for it in doors], rounds, most)

        config = stack.enter_context(scratch_directory()) / "door.toml"
        config.write_text(f"dns.a_record_limit = {LIMIT}\n")
        limited = stack.enter_context(running_door(path, codes[0], "dns", f"--config={config}"))
        few, many = ([_query(it, "A")] * queries for it in ("s0", "crowd"))
        figure = f"A, {LIMIT} of {EACH} instances, beside all {EACH}"
        _compare(figure, [(limited, few), (doors[0], few)], rounds, None)
        figure = f"A, {LIMIT} of {crowd:,} instances, beside {LIMIT} of {EACH}"
        _compare(figure, [(limited, many), (limited, few)], rounds, 1.2)


def _compare(figure: str, turns: list[Turn], rounds: int, most: float | None) -> None:
    """Print the cost of the first turn. The second, if there is one, is its floor."""
    taken = [[query_cost(*door, packets) for door, packets in turns] for _ in range(1 + rounds)][1:]
    costs = [f"{statistics.median(it):.1f} us" for it in zip(*taken, strict=True)]
    if len(turns) == 1:
        row(figure, costs[0])
        return
    ratio = statistics.median(ours / floor for ours, floor in taken)
    goals = [at_most("each", ratio, most, "x floor")] if most else []
    row(figure, costs[0], costs[1], *goals, ratio=ratio)


def _query(service: str, kind: str) -> bytes:
    name = f"{service}.service.consul"
    return dns.message.make_query(name, kind, use_edns=0, payload=1_232).to_wire()
