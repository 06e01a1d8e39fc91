"""What Consul's clients expect of DNS: a real door beside a real agent."""

import dns.message
import dns.query
import dns.rcode
import dns.reversename
import pytest

from discoagent.client import Disco
from discoagent.consul.names import service_name
from discoagent.model.check import Check
from tests.agent.harness import scratch_directory, start_agent
from tests.doors.dns.zones import asked, instance, responder, summary, zone_of
from tests.doors.dns_door import DnsDoor
from tests.waiting import DEADLINE, wait_until


@pytest.fixture(scope="module")
def host():
    with scratch_directory() as directory:
        config = directory / "agent.toml"
        config.write_text('labels = { rack = "1", zone = "b" }\n[http]\ndatacenter = "dc1"\n')
        flags = ["--config", str(config)]
        with (
            start_agent(directory, arguments=flags) as agent,
            Disco(agent.socket, timeout=DEADLINE) as disco,
            DnsDoor(agent.socket, *flags) as door,
        ):
            yield disco, door.ready()
            door.stop()


def records(answer):
    return sorted(str(it) for found in answer.answer for it in found)


def pointer(door, address):
    query = dns.message.make_query(dns.reversename.from_address(address), "PTR")
    answer = dns.query.udp(query, "127.0.0.1", DEADLINE, door.port)
    return records(answer) or dns.rcode.to_text(answer.rcode())


@pytest.mark.parametrize("address", ["10.0.0.1", "fd00::1"])
def test_a_reverse_lookup_finds_a_node_or_else_a_service(host, address):
    disco, door = host
    with disco.register("local", address="127.0.0.1"):
        one, two = (disco.register("web", id=it, address=address) for it in ("one", "two"))
        one.update(tag="changed")
        one.close()
        with disco.register("mark", address="10.0.0.9"):
            wait_until(lambda: door.addresses("mark.service"))
        assert pointer(door, address) == ["web.service.dc1.consul."]
        wait_until(lambda: pointer(door, "127.0.0.1") == ["a.node.dc1.consul."])
        two.close()
        wait_until(lambda: pointer(door, address) == "REFUSED")


def test_each_label_of_a_node_is_a_record(host):
    wait_until(lambda: records(host[1].ask("a.node", "TXT")) == ['"rack=1"', '"zone=b"'])


def test_the_weight_follows_the_state(host):
    disco, door = host
    weights = {"passing": 10, "warning": 2}
    with disco.register("heavy", port=80, weights=weights, check=Check.ttl("48h")):
        for word, weight in (("pass", 10), ("warn", 2)):
            disco.ttl("heavy-80", word)
            expected = [f"1 {weight} 80 7f000001.addr.consul."]
            wait_until(lambda it=expected: records(door.ask("heavy.service", "SRV")) == it)


@pytest.mark.parametrize(
    ("name", "label"), [("Order API", r"order\032api"), ("Größe:1", r"gr\195\182\195\159e:1")]
)
def test_a_name_outside_the_alphabet(host, name, label):
    disco, door = host
    with disco.register(service_name(name), display_name=name, address="10.0.0.2", tags=["v1"]):
        wait_until(lambda: door.addresses(f"{label}.service") == {"10.0.0.2"})
        assert door.addresses(f"v1.{label}.service") == {"10.0.0.2"}


@pytest.mark.parametrize("datacenter", [None, "dc1"])
def test_srv_without_the_label_service(datacenter):
    both = instance("web", "a", "10.0.0.1", tags=("v1",)), instance("Web", "b", "10.0.0.2")
    of = responder(zone_of(*both, datacenter=datacenter))
    first, second = (f"SRV 1 1 80 0a00000{n}.addr.consul." for n in (1, 2))

    for name in ("_web._tcp", "_WEB._tcp.dc1"):
        assert summary(asked(of, f"{name}.consul", "SRV")) == ("NOERROR", [first, second])
    assert summary(asked(of, "_web._v1.consul", "SRV")) == ("NOERROR", [first])
    assert summary(asked(of, "_tcp.consul", "SRV")) == ("NOERROR", [])
    assert summary(asked(of, "_db._tcp.consul", "SRV")) == ("NXDOMAIN", [])


@pytest.mark.parametrize(
    ("name", "code"),
    [
        ("web.service.dc2.consul", "SERVFAIL"),
        ("web-1.node.dc2.dc.consul", "SERVFAIL"),
        ("web.service.dc2.disco.internal", "NXDOMAIN"),
        ("db.service.dc1.consul", "NXDOMAIN"),
        ("db.node.service.consul", "NXDOMAIN"),
        ("www.example.consul", "NXDOMAIN"),
    ],
)
@pytest.mark.parametrize("datacenter", [None, "dc1"])
def test_another_datacenter(name, code, datacenter):
    zone = zone_of(instance("web", "a", "10.0.0.1"), datacenter=datacenter)
    answer = asked(responder(zone), name)

    assert (dns.rcode.to_text(answer.rcode()), answer.answer) == (code, [])
