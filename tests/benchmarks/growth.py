"""What one small service costs at the doors beside 40,000 other instances, and their memory.

The floor is the same beside 4,000, in a second cluster that is asked by turns. Each has two agents
with a key: one with both doors, and one with the other instances, in services of 20,
each with an address of its own.

The memory of an instance is the difference of the two clusters' RSS, divided by the difference of
their sizes. That leaves out the bounded caches, which are full in both.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import count
from typing import NamedTuple

import dns.message
import dns.query

from tests.agent.keyed import KeyedCluster
from tests.benchmarks.kit import load
from tests.benchmarks.kit.hosts import PATIENCE, Client, Host, definition, doors_of
from tests.benchmarks.kit.processes import ran, ran_since, resident
from tests.benchmarks.kit.report import Pair, at_most, in_turns, row, timed, title
from tests.waiting import wait_until

SIZES = (4_000, 40_000)
EACH = 20  # instances of each other service
SAMPLES = 60
GROWTH_MAX = 1.3
BYTES_MAX = 600  # of an instance in a door
QUIET = 0.01  # seconds in which a change reaches the doors
IDLE_SAMPLES = 20  # the doors are watched idle for a second for each so many samples
DOORS = ("HTTP door", "DNS door")
NUMBERS = count(1_000_000)  # of instances that are new


class Site(NamedTuple):
    """A host with doors, the other services, and a connection to the agent that has them."""

    host: Host
    services: list[str]
    elsewhere: load.Bare


def main(*, sizes: Sequence[int] = SIZES, samples: int = SAMPLES) -> None:
    """Measure, and print each figure beside that of the smaller cluster."""
    few, many = sizes
    title(f"growth: beside {many:,} other instances; the floor is beside {few:,}")
    with _site(many) as large, _site(few) as small:
        sites = large, small
        _bytes(sites, many - few, "followed", ("agent", *DOORS))
        _requests(sites, samples)
        for door in DOORS:
            changes = (partial(_change, it, door) for it in sites)
            _growth(f"{door}: time for a change elsewhere", in_turns(1, samples, *changes))
        _followed(sites, samples)
        _idle(sites, max(samples // IDLE_SAMPLES, 1))
        for site in sites:
            _ask_for_each(site)
        _bytes(sites, many - few, "each service asked for", DOORS)
        for site in sites:
            site.host.http.get("health/state/any")
        load.pause(QUIET * samples * 5)
        _bytes(sites, many - few, "all asked for at once", DOORS[:1])


@contextmanager
def _site(size: int) -> Iterator[Site]:
    services = [f"service-{number}" for number in range(size // EACH)]
    with (
        KeyedCluster("a", "b") as cluster,
        doors_of(cluster["a"]) as host,
        load.Bare(cluster["b"].socket) as elsewhere,
    ):
        for place in range(0, len(services), EACH):
            numbers = range(place * EACH, min((place + EACH) * EACH, size))
            frames = [load.request(it, "register", **_record(it)) for it in numbers]
            for answer in elsewhere.pipeline(frames):
                load.done(answer)
        last = partial(host.http.get, f"health/service/{services[-1]}")
        wait_until(lambda: last().count(b'"Service":{') == EACH)
        wait_until(lambda: _looked_up(host, services[-1]))
        yield Site(host, services, elsewhere)


def _record(number: int) -> dict[str, object]:
    address = f"10.1.{number // 256 % 256}.{number % 256}"
    return load.record(number, f"service-{number // EACH}") | {"address": address}


def _looked_up(host: Host, service: str) -> bool:
    query = dns.message.make_query(f"{service}.service.consul", "SRV", use_edns=0)
    return bool(dns.query.udp(query, host.dns[0], PATIENCE, host.dns[1]).answer)


def _growth(figure: str, pair: Pair) -> None:
    goal = at_most("p50", pair.ratio, GROWTH_MAX, "x floor")
    row(figure, f"{pair.figure.p50:.2f} ms", f"{pair.floor.p50:.2f} ms", goal, ratio=pair.ratio)


def _requests(sites: Sequence[Site], samples: int) -> None:
    """Time the life of small services, each with one instance."""

    def register(client: Client, number: int) -> None:
        body = definition(f"own{number}", 0) | {"Check": {"TTL": "10m"}}
        client.put("agent/service/register", body)

    steps: dict[str, Callable[[Client, int], object]] = {
        "register": register,
        "TTL report": lambda it, number: it.put(f"agent/check/pass/service:own{number}-0"),
        "agent/services": lambda it, _: it.get("agent/services"),
        "health/service": lambda it, number: it.get(f"health/service/own{number}"),
        "health/service, unknown": lambda it, number: it.get(f"health/service/none{number}"),
        "deregister": lambda it, number: it.put(f"agent/service/deregister/own{number}-0"),
    }

    def measure(step: Callable[[Client, int], object], site: Site) -> Callable[[], float]:
        numbers = count()
        return timed(lambda: step(site.host.http, next(numbers)))

    for figure, step in steps.items():
        _growth(figure, in_turns(1, samples, *(measure(step, it) for it in sites)))


def _change(site: Site, door: str) -> float:
    """Add an instance to a service elsewhere; return the door's milliseconds of CPU time."""
    pid = site.host.pids[door]
    before = ran(pid)
    site.elsewhere.question("register", **load.record(next(NUMBERS), site.services[0]))
    load.pause(QUIET)
    return ran_since(pid, before) * 1000


def _followed(sites: Sequence[Site], samples: int) -> None:
    """Time a change that leaves the list of services as it is, while a client follows that."""
    large, small = (Client(it.host.http.address) for it in sites)
    with closing(large), closing(small):
        for client in (large, small):
            client.get("catalog/services")
            client.send("GET", f"catalog/services?index={client.index}")
        changes = (partial(_change, it, DOORS[0]) for it in sites)
        _growth("HTTP door: the same, catalog/services followed", in_turns(1, samples, *changes))


def _idle(sites: Sequence[Site], seconds: int) -> None:
    pids = [[it.host.pids[name] for name in ("agent", *DOORS)] for it in sites]
    before, began = [sum(map(ran, it)) for it in pids], time.monotonic()
    load.pause(seconds)
    took = time.monotonic() - began
    large, small = (
        (sum(map(ran, it)) - was) / took * 100 for it, was in zip(pids, before, strict=True)
    )
    goal = at_most("share", large / small, GROWTH_MAX, "x floor")
    figure = "agent and doors idle, share of a core"
    row(figure, f"{large:.2f} %", f"{small:.2f} %", goal, ratio=large / small)


def _ask_for_each(site: Site) -> None:
    for service in site.services:
        site.host.http.get(f"health/service/{service}")
        assert _looked_up(site.host, service)


def _bytes(sites: Sequence[Site], more: int, when: str, processes: Sequence[str]) -> None:
    """Print what each further instance takes."""
    for name in processes:
        large, small = (resident(it.host.pids[name]) for it in sites)
        each = (large - small) / more
        goals = [at_most("bytes", each, BYTES_MAX)] if name in DOORS else []
        measured = f"{each:.0f} B, {large / 2**20:.0f} MiB in all"
        row(f"{name}: an instance, {when}", measured, f"{small / 2**20:.0f} MiB in all", *goals)
