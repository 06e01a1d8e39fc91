"""discoagent beside the real Consul, both asked by Consul's API and names; then `growth`.

The floor is Consul: three servers and two clients, beside five agents with a key. Writes go to one
host and reads to another. All run in a network namespace of their own, on its loopback.

Rows that need a missing program are left out (Debian: wrk, dnsperf; conda-forge: consul).
"""

import re
import shutil
import statistics
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import count, product
from typing import NamedTuple

from tests.agent.harness import scratch_directory
from tests.benchmarks import growth
from tests.benchmarks.kit import hosts, load, namespace
from tests.benchmarks.kit.hosts import System, definition
from tests.benchmarks.kit.processes import alone, proportional, resident
from tests.benchmarks.kit.report import at_least, at_most, row, title
from tests.waiting import wait_until

LEAD = 3  # times as fast as Consul
SMALL = 20  # instances
QUIET = 0.02  # seconds in which a blocking query reaches its server
TURN = 100  # registrations, after which the other system has its turn
REGISTER = "agent/service/register"
# The cache comes last, because Consul then keeps refreshing it in the background.
READ_MODES = ("", "?stale", "?cached")
NUMBERS = count(100_000)  # of instances that are new


class Load(NamedTuple):
    """How much is measured. `sizes`: instances of the larger services; `seconds`: of each round."""

    sizes: Sequence[int] = (200, 2_000)
    samples: int = 60
    rounds: int = 3
    seconds: int = 2
    others: Sequence[int] = growth.SIZES


def main(much: Load = Load()) -> None:  # noqa: B008 - immutable
    """Measure in a network namespace, where Consul has its fixed ports and reaches nothing."""
    namespace.run(__name__, much)


def _measure(much: Load) -> None:
    title("consul: by Consul's API; the floor is Consul, and the ratio our lead")
    with ExitStack() as stack:
        systems = [stack.enter_context(hosts.discoagent())]
        if _installed("consul", "Consul"):
            systems.append(stack.enter_context(hosts.consul()))
        _fill(systems, "small", SMALL)
        _latency(systems, "small", SMALL, much.samples)
        if _installed("wrk", "health/service a second"):
            for query in READ_MODES:
                rates = _in_turns(systems, much.rounds, partial(_wrk, query, much.seconds))
                _rate(f"health/service{query}, {SMALL} instances", rates)
        if _installed("dnsperf", "DNS queries a second"):
            for kind, setting in product(("A", "SRV"), ("defaults", "use_cache")):
                measure = partial(_dnsperf, kind, setting, much.seconds)
                rates = _in_turns(systems, much.rounds, measure)
                _rate(f"DNS queries, {kind}, Consul with {setting}", rates)
        _memory(systems, f"{SMALL} instances")
        for size in much.sizes:
            _rate(f"registrations in turn, {size:,}", _fill(systems, f"of{size}", size))
            _latency(systems, f"of{size}", size, much.samples // 2)
        _memory(systems, f"{SMALL + sum(much.sizes):,} instances")
    growth.main(sizes=much.others, samples=much.samples)


def _installed(program: str, figure: str) -> bool:
    if not (found := bool(shutil.which(program))):
        row(figure, f"{program} is not installed")
    return found


def _in_turns(
    systems: Sequence[System], rounds: int, measure: Callable[[System], float]
) -> list[float]:
    """Return the median of each system."""
    taken = [[measure(it) for it in systems] for _ in range(rounds)]
    return [statistics.median(values) for values in zip(*taken, strict=True)]


def _lead(figure: str, values: Sequence[float], form: str, *, more_is_better: bool) -> None:
    texts = [form.format(it) for it in values]
    if len(values) == 1:
        row(figure, *texts)
        return
    lead = values[0] / values[1] if more_is_better else values[1] / values[0]
    row(figure, texts[0], texts[1], at_least("lead", lead, LEAD), ratio=lead)


_rate = partial(_lead, form="{:,.0f}/s", more_is_better=True)


def _fill(systems: Sequence[System], service: str, size: int) -> list[float]:
    """Register a service, one instance after another; return each system's rate."""
    seconds = [0.0] * len(systems)
    for first in range(0, size, TURN):
        for place, system in enumerate(systems):
            began = time.perf_counter()
            for number in range(first, min(first + TURN, size)):
                system.writer.put(REGISTER, definition(service, number))
            seconds[place] += time.perf_counter() - began
    for system in systems:
        _until_held(system, service, size)
    return [size / it for it in seconds]


def _until_held(system: System, service: str, size: int) -> None:
    read = partial(system.reader.http.get, f"health/service/{service}")
    wait_until(lambda: read().count(b'"Service":{') == size)


def _latency(systems: Sequence[System], service: str, size: int, samples: int) -> None:
    for mode in READ_MODES:
        times = _in_turns(systems, samples, partial(_until_seen, service, mode, size))
        figure = f"register -> blocking query{mode}, {size:,} instances"
        _lead(figure, times, "{:.2f} ms", more_is_better=False)


def _until_seen(service: str, mode: str, size: int, system: System) -> float:
    """Return the milliseconds from a registration to the last byte of an answer that has it."""
    reader, body = system.reader.http, definition(service, next(NUMBERS))
    wanted = f'"{body["ID"]}"'.encode()
    query = f"health/service/{service}{mode}{'&' if mode else '?'}index="
    _until_held(system, service + mode, size)
    reader.send("GET", query + reader.index)
    load.pause(QUIET)
    began = time.perf_counter()
    system.writer.send("PUT", REGISTER, body)
    while True:
        answer = reader.receive()
        took = time.perf_counter() - began
        if wanted in answer:
            break
        reader.send("GET", query + reader.index)
    system.writer.receive()
    system.writer.put(f"agent/service/deregister/{body['ID']}")
    _until_held(system, service + mode, size)
    return took * 1000


def _output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def _wrk(query: str, seconds: int, system: System) -> float:
    host, port = system.reader.http.address
    url = f"http://{host}:{port}/v1/health/service/small{query}"
    printed = _output("wrk", "-t1", "-c16", f"-d{seconds}s", url)
    assert "Non-2xx" not in printed, printed
    return float(re.findall(r"Requests/sec:\s+(\S+)", printed)[0])


def _dnsperf(kind: str, setting: str, seconds: int, system: System) -> float:
    host, port = system.default_dns if setting == "defaults" else system.reader.dns
    with scratch_directory() as directory:
        file = directory / "queries"
        file.write_text(f"small.service.consul {kind}\n")
        flags = ["-t1", "-e"] if kind == "SRV" else ["-t1"]  # the SRV records fit only with EDNS
        printed = _output("dnsperf", f"-s{host}", f"-p{port}", f"-d{file}", f"-l{seconds}", *flags)
    assert re.search(r"NOERROR \d+ \(100", printed), printed
    return float(re.findall(r"Queries per second:\s+(\S+)", printed)[0])


def _memory(systems: Sequence[System], when: str) -> None:
    """Print the memory of the host that answers HTTP and DNS."""
    ways: dict[str, Callable[[list[int]], int]] = {
        "RSS": lambda pids: sum(map(resident, pids)),
        "PSS": lambda pids: sum(map(proportional, pids)),
        "PSS if alone": alone,
    }
    for name, measure in ways.items():
        ours, *theirs = (measure([*it.reader.pids.values()]) / 2**20 for it in systems)
        figure = f"a host's {name}, {when}"
        if theirs:
            goal = at_most("memory", ours / theirs[0], 1, "x floor")
            row(figure, f"{ours:.0f} MiB", f"{theirs[0]:.0f} MiB", goal, ratio=theirs[0] / ours)
        else:
            row(figure, f"{ours:.0f} MiB")


if __name__ == "__main__":
    namespace.serve(lambda *much: _measure(Load(*much)))
