"""The DNS door among many large services that do not change: CPU time and memory.

50 services of 1,000 instances are asked for at random, in each form of a name. The floor is a
second door, which is only asked for the A records of 4 of them.
"""

import random
import socket
import statistics

import dns.message

from tests.agent.harness import Cluster
from tests.benchmarks.kit import load
from tests.benchmarks.kit.processes import ran, ran_since, resident
from tests.benchmarks.kit.report import at_most, row, title
from tests.doors.dns_door import DnsDoor

FLOOR_SERVICES = 4
WINDOW = 8  # queries under way
FORMS = (  # a name, a type, and the size that the client offers
    ("s{service}.service", "A", 1_232),
    ("s{service}.service", "SRV", 1_232),
    ("s{service}.service", "TXT", 1_232),
    ("blue.s{service}.service", "A", 1_232),
    ("_s{service}._blue.service", "SRV", 1_232),
    ("s{service}.query", "A", 1_232),
    ("instance-{number}.s{service}.instance", "A", 1_232),
    ("none-{number}.s{service}.service", "A", 1_232),
    ("s{service}.service", "SRV", 8_192),
)


def main(*, services: int = 50, each: int = 1_000, queries: int = 3_000, rounds: int = 3) -> None:
    """Measure each form, then all of them mixed, and print each figure."""
    count = services * each
    with Cluster("a") as cluster, load.Bare(cluster["a"].socket) as asker:
        for answer in asker.pipeline(
            [registration(it, f"s{it % services}") for it in range(count)]
        ):
            load.done(answer)
        title(f"large_services: DNS for {services} services of {each:,} instances")
        with DnsDoor(cluster["a"].socket) as door, DnsDoor(cluster["a"].socket) as calm:
            before = resident(door.ready().process.pid)
            calm.ready()
            few = [_query(FORMS[0], it, services) for it in range(FLOOR_SERVICES)]
            cases = {
                f"{form[0].format(service='N', number='M')} {form[1]}, {form[2]:,} B": [
                    _query(form, it, services) for it in random.choices(range(count), k=queries)
                ]
                for form in FORMS
            }
            cases["all of these"] = random.sample(
                [it for of in cases.values() for it in of], queries
            )
            for name, asked in cases.items():
                pairs = [
                    (
                        query_cost(door.process.pid, door.port, asked),
                        query_cost(calm.process.pid, calm.port, random.choices(few, k=queries)),
                    )
                    for _ in range(1 + rounds)
                ]
                cost, floor = map(statistics.median, zip(*pairs[1:], strict=True))
                goal = at_most("each", cost / floor, 10, "x floor")
                row(name, f"{cost:.0f} us", f"{floor:.0f} us", goal, ratio=cost / floor)
            grown = (resident(door.process.pid) - before) / count
            row("memory of the door then", f"{resident(door.process.pid) / 2**20:.1f} MiB")
            row("memory that the queries add, for an instance", f"{grown:.0f} B")


def registration(number: int, service: str) -> bytes:
    """Return the request for an instance with an address of its own."""
    record = load.record(number, service)
    record["address"] = socket.inet_ntoa((10 << 24 | number).to_bytes(4))
    return load.request(number, "register", **record)


def _query(form: tuple[str, str, int], number: int, services: int) -> bytes:
    name = form[0].format(service=number % services, number=number)
    return dns.message.make_query(f"{name}.consul", form[1], use_edns=0, payload=form[2]).to_wire()


def query_cost(pid: int, port: int, queries: list[bytes]) -> float:
    """Return the microseconds for which the door runs for each query."""
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(load.PATIENCE_MS / 1_000)
        client.connect(("127.0.0.1", port))
        before = ran(pid)
        for at in range(len(queries) + WINDOW):
            if at >= WINDOW:
                assert client.recv(8_192)[3] & 0xF in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN)
            if at < len(queries):
                client.send(queries[at])
        return ran_since(pid, before) / len(queries) * 1e6
