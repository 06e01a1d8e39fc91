"""What the DNS door refuses, drops or cuts is in its log, and is a warning of the doctor."""

import signal
import socket

import dns.message
import dns.query
import dns.rcode
import pytest

from discoagent.client import Disco
from tests.agent.harness import scratch_directory, start_agent
from tests.doors.dns_door import DnsDoor
from tests.doors.findings import warnings_of
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

STRANGER = "127.0.0.66"  # for the door of this test it is another host


@pytest.fixture(scope="module")
def agent():
    with scratch_directory() as directory, start_agent(directory) as agent:
        yield agent


@pytest.fixture(scope="module")
def door(agent):
    with DnsDoor(agent.socket, module="tests.doors.dns.low_limits") as door:
        yield door.ready()
        door.stop()


def is_reported(agent, door, text):
    door.line(f"warning: .*{text}.*; ")
    return wait_until(lambda: any(text in it for it in warnings_of(agent, "dns")))


def test_unknown_names_and_probes_are_quiet(agent):
    with DnsDoor(agent.socket, module="tests.doors.dns.low_limits").ready() as door:
        address = ("127.0.0.1", door.port)
        socket.create_connection(address, DEADLINE, (STRANGER, 0)).close()
        with socket.socket(type=socket.SOCK_DGRAM) as probe:
            probe.bind((STRANGER, 0))
            probe.sendto(bytes(20), address)
        assert door.ask("none.service").rcode() == dns.rcode.NXDOMAIN
        outside = dns.message.make_query("example.org", "A")
        assert dns.query.udp(outside, address[0], DEADLINE, door.port).rcode() == dns.rcode.REFUSED
        door.stop()

    assert door.lines == [f"ready listen=127.0.0.1:{door.port}"]


def test_a_client_that_may_not_ask(agent, door):
    query = dns.message.make_query("a.node.consul", "A")
    for ask in (dns.query.udp, dns.query.tcp) * 10:
        answer = ask(query, "127.0.0.1", DEADLINE, door.port, source=STRANGER)
        assert answer.rcode() == dns.rcode.REFUSED

    assert is_reported(agent, door, f"refused a query of {STRANGER}")
    assert sum(STRANGER in it for it in door.lines) == 1


def test_another_datacenter_without_a_gateway(agent, door):
    assert door.ask("db.service.west").rcode() == dns.rcode.SERVFAIL
    assert is_reported(agent, door, "db.service.west.consul gets SERVFAIL")


def test_answers_with_a_gap(agent, door):
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        for port in range(1, 21):
            disco.register("many", port=port)
        disco.register("loop", port=1, address="loop.service.consul")
        wait_until(lambda: door.ask("loop.service").rcode() == dns.rcode.SERVFAIL)
        assert len(door.ask("many.service", "SRV", tcp=True).answer[0]) < 20

    assert is_reported(agent, door, "loop.service.consul gets SERVFAIL")
    assert is_reported(agent, door, "many.service.consul has more records than")


def test_queries_that_the_kernel_drops(agent, door):
    query = dns.message.make_query("a.node.consul", "A").to_wire()
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        door.signal(signal.SIGSTOP)
        try:
            for _ in range(2_000):
                client.sendto(query, ("127.0.0.1", door.port))
        finally:
            door.signal(signal.SIGCONT)

        assert is_reported(agent, door, "the kernel has dropped")
