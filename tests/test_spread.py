"""Callers get each instance equally often, on every path that promises a random choice."""

import json
import math
import socket
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack, contextmanager
from functools import cached_property, partial
from http.server import ThreadingHTTPServer

import dns.flags
import dns.message
import dns.name
import pytest
from dns.rdatatype import AAAA, SRV, A

from discoagent import Disco
from tests.agent.harness import Cluster, scratch_directory
from tests.doors.dns import test_resolvers as resolvers
from tests.doors.dns.queries import opt, query
from tests.doors.dns_door import DnsDoor
from tests.doors.door import HttpDoor
from tests.doors.programs import AddressHandler, ProgramHost, missing
from tests.house.project import ROOT
from tests.seeded_workers import WAYS
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

RISK = 1e-8  # that a case fails by chance; there are fewer than 100 cases
QUERIES, BURST = 4_000, 20
ADDRESSES = {
    "web": [f"10.8.0.{it}" for it in range(1, 21)],
    "six": [f"fd00::{it}" for it in range(1, 21)],
    "few": [f"10.8.1.{it}" for it in range(1, 5)],
    "many": [f"10.8.2.{it}" for it in range(1, 41)],
}
SERVERS = 3
GETADDRINFO = """
import socket
for _ in range(1_000):
    print(socket.getaddrinfo("web.service.consul", 80)[0][4][0])
"""


class Handler(AddressHandler):
    disable_nagle_algorithm = True


class Host:
    """An agent with both doors, the services of `ADDRESSES`, and real servers for `api`."""

    def __init__(self, stack):
        self.socket = stack.enter_context(Cluster("a"))["a"].socket
        with Disco(self.socket, timeout=DEADLINE) as disco:
            for service, addresses in ADDRESSES.items():
                for port, address in enumerate(addresses, 1):
                    disco.register(service, address=address, port=port, static=True)
            for _ in range(SERVERS):
                server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
                threading.Thread(target=server.serve_forever, args=(0.05,)).start()
                stack.callback(server.shutdown)
                disco.register("api", address="127.0.0.1", port=server.server_port, static=True)
        self.dns = stack.enter_context(DnsDoor(self.socket)).ready()
        self.http = stack.enter_context(HttpDoor(self.socket))

    @cached_property
    def workers(self):
        argv = [sys.executable, "-m", "tests.seeded_workers", self.socket]
        return json.loads(subprocess.check_output(argv, cwd=ROOT, timeout=3 * DEADLINE))


@pytest.fixture(scope="module")
def host():
    with ExitStack() as stack:
        yield Host(stack)


def by_dns(host, services="web", kind=A, *, places=(0,), truncated=False):
    """Ask for the services in turn, in bursts. Return the last one's records at `places`."""
    names = [dns.name.from_text(f"{it}.service.consul").to_wire() for it in services.split()]
    packets = [query(*([] if truncated else [opt()]), name=it, kind=kind) for it in names] * BURST
    answers = []
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(DEADLINE)
        client.connect(("127.0.0.1", host.dns.port))
        for _ in range(QUERIES // BURST):
            for packet in packets:
                client.send(packet)
            answers += [it for _ in packets if names[-1] in (it := client.recv(2_048))]
    parsed = dns.message.from_wire(answers[-1])
    assert bool(parsed.flags & dns.flags.TC) == truncated
    # Parsing each answer would take seconds, and all records have one size.
    begin, size = len(query(name=names[-1])), 12 + len(parsed.answer[0][0].to_digestable())
    return [tuple(it[begin + at * size :][:size] for at in places) for it in answers]


@contextmanager
def glibc_host(*programs):
    if lacks := missing("getent", *programs):
        pytest.skip(f"missing: {lacks}")
    with scratch_directory() as directory, ProgramHost(directory) as host:
        host.bind("nameserver 127.0.0.1\n", "/etc/resolv.conf")
        yield host


def first_addresses(host, name_server):
    with host.running(*name_server):
        wait_until(partial(resolvers.looked_up, host, "web.service.consul"))
        return host.lab.run(1, [sys.executable, "-c", GETADDRINFO]).split()


def by_glibc_in_another_subnet(_):
    with glibc_host("dnsmasq") as host:
        resolvers.register(host, "web", *ADDRESSES["web"])
        return first_addresses(host, resolvers.command(host, "dnsmasq"))


def by_glibc_in_the_subnet(_):
    """Without the limit, glibc always puts the address nearest to its own first."""
    with glibc_host() as host:
        resolvers.register(host, "web", *(host.lab.ipv4(12 * it) for it in range(1, 21)))
        config = host.directory / "door.toml"
        config.write_text('[dns]\nlisten = "127.0.0.1:53"\na_record_limit = 1\n')
        door = [sys.executable, "-m", "discoagent.doors.dns", "--config", str(config)]
        return first_addresses(host, door)


def by_http(host):
    return [host.http.ask("/v1/resolve/few").json[0]["port"] for _ in range(400)]


def by_workers(way, host):
    ports, untouched = zip(*host.workers[way], strict=True)
    assert len(set(map(tuple, ports))) == len(ports), "the workers made the same choices"
    assert all(untouched), "a choice used the application's generator"
    return [port for of_worker in ports for port in of_worker]


def tail_bound(count, draws, share):
    """Return Chernoff's bound on the probability of a count so far to its side of the mean."""
    sides = (count, share), (draws - count, 1 - share)
    return math.exp(-sum(n * math.log(n / (draws * p)) for n, p in sides if n))


def case(name, outcomes, draw, marks=(), **options):
    return pytest.param(partial(draw, **options), outcomes, id=name, marks=marks)


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("draw", "outcomes"),
    [
        case("A", 20, by_dns),
        case("AAAA", 20, by_dns, services="six", kind=AAAA),
        case("SRV", 20, by_dns, kind=SRV),
        case("A, truncated", 40, by_dns, services="many", truncated=True),
        case("SRV, truncated", 20, by_dns, kind=SRV, truncated=True),
        case("two names in turn", 20, by_dns, services="few web"),
        case("the second record", 20, by_dns, places=(1,)),
        case("the first two records", 4 * 3, by_dns, services="few", places=(0, 1)),
        case("glibc behind dnsmasq", 20, by_glibc_in_another_subnet, pytest.mark.doors),
        case("glibc with a_record_limit", 20, by_glibc_in_the_subnet, pytest.mark.doors),
        case("/v1/resolve", 4, by_http),
        *(case(way, SERVERS, partial(by_workers, way)) for way in WAYS),
    ],
)
def test_each_instance_gets_its_share(host, draw, outcomes):
    counts = Counter(draw(host))

    assert len(counts) == outcomes
    for count in counts.values():
        assert tail_bound(count, counts.total(), 1 / outcomes) > RISK / (2 * outcomes), counts
