"""The memory of a host with HTTP and DNS, and the time of repeated lists.

The host is one of five agents with a key, and has answered for 20 instances by both doors. The
lists have 10,000 instances in services of 20. Each round starts a new door for each route, takes
its first list, and then further ones, each after a change in one service.
"""

import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from itertools import count

import dns.message
import dns.query

from tests.agent.harness import Raw
from tests.benchmarks.kit import load, release
from tests.benchmarks.kit.hosts import AGENTS, Client
from tests.benchmarks.kit.processes import alone, resident
from tests.benchmarks.kit.report import Goal, at_most, row, title
from tests.processes import Running, isolated
from tests.releases.running import Code, Host, Site
from tests.waiting import DEADLINE, wait_until

EACH = 20  # instances of a service
QUESTIONS = 500  # to each door, before its memory is read
HOST_MIB = 80
ROUTES = ("instances", "health/state/any")
CHANGES = count()


def main(
    *,
    agents: int = AGENTS,
    entries: int = 10_000,
    rounds: int = 3,
    repeats: int = 5,
    baseline: str | None = None,
) -> None:
    """Measure, by turns with the commit `baseline` if there is one, and print each figure."""
    with release.codes(baseline) as codes:
        title(f"door_weight: the floor is {baseline}" if baseline else "door_weight")
        hosts = [_memory(code, agents) for code in codes]
        for figure, used in hosts[0].items():
            goals = [at_most("memory", used, HOST_MIB, " MiB")] if "alone" in figure else []
            _row(figure, [it[figure] for it in hosts], "MiB", *goals)
        _lists(codes, entries, rounds, repeats)


def _row(figure: str, values: Sequence[float], unit: str, *goals: Goal) -> None:
    """Print today's value, beside that of the baseline if there is one."""
    ours, theirs = (*values, None)[:2]
    floor = "-" if theirs is None else f"{theirs:.1f} {unit}"
    row(figure, f"{ours:.1f} {unit}", floor, *goals, ratio=ours / theirs if theirs else None)


@contextmanager
def running_door(socket: str, code: Code, name: str, *flags: str) -> Iterator[tuple[int, int]]:
    """Run a door; the value is its pid and its port."""
    argv = [
        *code.command(f"discoagent-{name}"),
        *isolated("--socket", socket, *flags),
        "--listen",
        "127.0.0.1:0",
    ]
    with Running(argv, code.environment) as door:
        yield door.process.pid, int(door.line(r"^ready listen=\S+:(\d+)$")[1])


def _fill(host: Host, entries: int) -> None:
    frames = [
        load.request(1, "register", **load.record(number, f"s{number // EACH}"))
        for number in range(entries)
    ]
    with load.Bare(host.socket) as asker:
        for answer in asker.pipeline(frames):
            load.done(answer)


def _memory(code: Code, agents: int) -> dict[str, float]:
    """Return the figures of a host, in MiB."""
    with Site(keyed=True) as site:
        reader = _reader(site, code, EACH, agents)
        http, http_port = site.enter_context(running_door(reader.socket, code, "http"))
        names, dns_port = site.enter_context(running_door(reader.socket, code, "dns"))
        query = dns.message.make_query("s0.service.consul", "A")
        with closing(Client(("127.0.0.1", http_port))) as client:
            for _ in range(QUESTIONS):
                client.get("health/service/s0")
                assert dns.query.udp(query, "127.0.0.1", DEADLINE, dns_port).answer
        pids = reader.agent.process.pid, http, names
        figures = {
            "the HTTP door, RSS": resident(http),
            "the DNS door, RSS": resident(names),
            "the host, RSS": sum(map(resident, pids)),
            "the host, PSS if alone": alone(pids),
        }
    return {figure: it / 2**20 for figure, it in figures.items()}


def _lists(codes: Sequence[Code], entries: int, rounds: int, repeats: int) -> None:
    with ExitStack() as stack:
        # A door indexes its own host's instances a second after its start, which would distort a
        # round. So another host owns them.
        hosts = [_reader(stack.enter_context(Site()), code, entries, agents=2) for code in codes]
        for route in ROUTES:
            taken = [
                [_round(*it, route, repeats) for it in zip(hosts, codes, strict=True)]
                for _ in range(rounds)
            ]
            medians = (
                [statistics.median(values) for values in zip(*of_code, strict=True)]
                for of_code in zip(*taken, strict=True)
            )
            first, again, growth = zip(*medians, strict=True)
            goal = at_most("share of the first", again[0] / first[0], 0.1)
            _row(f"{route}, the first", first, "ms")
            _row(f"{route}, after a change", again, "ms", goal)
            _row(f"{route}, the door's growth", growth, "MiB")


def _reader(site: Site, code: Code, entries: int, agents: int) -> Host:
    """Start a cluster, and return its last host once that knows the instances of the first."""
    hosts = site.cluster(*[code] * agents)
    _fill(hosts[0], entries)
    wait_until(lambda: len(hosts[-1].names()) == entries)
    return hosts[-1]


def _round(host: Host, code: Code, route: str, repeats: int) -> tuple[float, float, float]:
    """Return the milliseconds of a first list and of a repeated one, and the door's growth."""
    with (
        running_door(host.socket, code, "http") as (pid, port),
        closing(Client(("127.0.0.1", port))) as client,
        Raw(host.socket) as raw,
    ):
        before, times = resident(pid), []
        for _ in range(1 + repeats):
            name = _change(raw, client)
            began = time.perf_counter()
            body = client.get(route)
            times.append((time.perf_counter() - began) * 1000)
            assert name in body
        return times[0], statistics.median(times[1:]), (resident(pid) - before) / 2**20


def _change(raw: Raw, client: Client) -> bytes:
    """Give an instance a new tag, which both lists show; return it when the door has it."""
    tag = f"change-{next(CHANGES)}"
    raw.register("s0", id="changing", tags=[tag], lifetime=["static"])
    wait_until(lambda: f'"{tag}"'.encode() in client.get("instances?service=s0"))
    return f'"{tag}"'.encode()
