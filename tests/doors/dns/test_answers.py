"""The answers of the DNS door, read by dnspython. No socket, no agent."""

import random
import re

import dns.flags
import dns.message
import dns.name
import dns.rcode
import dns.rdatatype
import pytest

from discoagent.doors.dns import zone as module
from discoagent.doors.dns.question import EDNS_BYTES, UDP_BYTES
from discoagent.doors.dns.responder import Responder
from discoagent.model.instance import (
    Member,
    ServiceEvent,
)
from tests.doors.dns.queries import mutated
from tests.doors.dns.zones import SERIAL, FedZone, asked, instance, responder, summary, zone_of

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def small() -> Responder:
    """Return a responder with a few services."""
    return responder(
        zone_of(
            instance("web", "web-1", "10.0.0.1", 80, tags=("V2", "tcp"), meta={"zone": "a"}),
            instance("web", "web-2", "10.0.0.2", 8080, tags=("v1",)),
            instance("web", "web-3", "10.0.0.1", 81, tags=("old",), state="critical"),
            instance("Web", "six", "fd00::1", None),
            instance("db.prod", "db-1", "db.example.com", 5432),
            instance("mixed", "m-1", "db.example.com", 1),
            instance("mixed", "m-2", "10.0.0.9", 1, meta={"long": "x" * 300}),
            instance("ill", "ill-1", "10.0.0.3", state="critical"),
            instance("dots", "dots.1", "10.0.0.4", tags=("v1.2",)),
            instance("my_db", "my_db_1", "10.0.0.7", tags=("read_only",)),
            instance("mapped", "mapped", "::ffff:10.0.0.5"),
            instance("local", "local", "fe80::1%eth0"),
        )
    )


@pytest.mark.parametrize(
    ("name", "kind", "code", "records"),
    [
        ("web.service", "A", "NOERROR", ["A 10.0.0.1", "A 10.0.0.2"]),
        ("WEB.Service", "AAAA", "NOERROR", ["AAAA fd00::1"]),
        ("web.service.dc1", "A", "NOERROR", ["A 10.0.0.1", "A 10.0.0.2"]),
        ("web.service.dc1.dc", "A", "NOERROR", ["A 10.0.0.1", "A 10.0.0.2"]),
        ("dc1.dc", "A", "NOERROR", []),
        ("v2.web.service", "A", "NOERROR", ["A 10.0.0.1"]),
        ("_web._tcp.service", "A", "NOERROR", ["A 10.0.0.1", "A 10.0.0.2"]),
        ("_web._v1.service", "SRV", "NOERROR", ["SRV 1 1 8080 0a000002.addr.consul."]),
        ("old.web.service", "A", "NOERROR", []),
        ("v9.web.service", "A", "NXDOMAIN", []),
        ("web.service", "MX", "NOERROR", []),
        ("web.service", "TXT", "NOERROR", ['TXT ""', 'TXT "zone=a"']),
        ("ill.service", "A", "NOERROR", []),
        ("none.service", "A", "NXDOMAIN", []),
        ("db.prod.service", "A", "NOERROR", ["CNAME db.example.com."]),
        ("db.prod.service", "SRV", "NOERROR", ["SRV 1 1 5432 db.example.com."]),
        ("prod.service", "A", "NOERROR", []),
        ("_tcp.service", "A", "NOERROR", []),
        ("mixed.service", "ANY", "NOERROR", ["A 10.0.0.9"]),
        ("web-2.web.instance", "A", "NOERROR", ["A 10.0.0.2"]),
        ("db-1.db.prod.instance", "SRV", "NOERROR", ["SRV 1 1 5432 db.example.com."]),
        ("web-3.web.instance", "A", "NOERROR", []),
        ("web-9.web.instance", "A", "NXDOMAIN", []),
        ("web.instance", "A", "NOERROR", []),
        ("v1.2.dots.service", "A", "NOERROR", ["A 10.0.0.4"]),
        ("read_only.my_db.service", "A", "NOERROR", ["A 10.0.0.7"]),
        ("_my_db._tcp.service", "SRV", "NOERROR", ["SRV 1 1 80 0a000007.addr.consul."]),
        ("my_db_1.my_db.instance", "A", "NOERROR", ["A 10.0.0.7"]),
        ("mapped.service", "A", "NOERROR", ["A 10.0.0.5"]),
        ("local.service", "AAAA", "NOERROR", ["AAAA fe80::1"]),
        ("2.dots.service", "A", "NOERROR", []),
        ("3.dots.service", "A", "NXDOMAIN", []),
        ("dots.1.dots.instance", "A", "NOERROR", ["A 10.0.0.4"]),
        ("1.dots.instance", "A", "NOERROR", []),
        ("2.dots.instance", "A", "NXDOMAIN", []),
        ("web-1.node", "A", "NOERROR", ["A 10.0.0.5"]),
        ("six.example.node", "AAAA", "NOERROR", ["AAAA fd00::5"]),
        ("example.node", "AAAA", "NOERROR", []),
        ("gone.node", "A", "NOERROR", []),
        ("never.node", "A", "NXDOMAIN", []),
        ("0a010001.addr", "A", "NOERROR", ["A 10.1.0.1"]),
        ("fd000000000000000000000000000001.addr", "AAAA", "NOERROR", ["AAAA fd00::1"]),
        ("0a0100.addr", "A", "NXDOMAIN", []),
        ("ns", "A", "NOERROR", ["A 127.0.0.1"]),
        ("service", "A", "NOERROR", []),
        ("dc1", "A", "NOERROR", []),
        ("web.other", "A", "NXDOMAIN", []),
        ("prod._tcp.service", "A", "NOERROR", []),
        ("prod._v1.service", "A", "NXDOMAIN", []),
    ],
)
def test_each_name_has_its_records(
    small: Responder, name: str, kind: str, code: str, records: list[str]
) -> None:
    """An unknown name does not exist; a known one may have no records of a type."""
    assert summary(asked(small, f"{name}.consul", kind)) == (code, records)


@pytest.mark.parametrize(
    ("upper", "lower", "address"),
    [
        ("alive", "left", "10.0.0.1"),
        ("down", "restarting", "10.0.0.2"),
        ("suspect", "down", "10.0.0.1"),
        ("alive", "restarting", "10.0.0.1"),
        ("alive", "alive", "10.0.0.2"),
    ],
)
def test_nodes_whose_names_differ_only_by_case(upper, lower, address):
    members = [
        Member("WEB-01.Example", 1, "10.0.0.1:7800", upper, 1, 0, None, "0"),
        Member("web-01.example", 1, "10.0.0.2:7800", lower, 1, 0, None, "0"),
    ]
    zone = zone_of()
    for order in (members, members[::-1]):
        zone.take_members(order)
        for member in members:
            answer = asked(responder(zone), f"{member.node}.node.consul")
            assert summary(answer) == ("NOERROR", [f"A {address}"])


def test_a_node_name_that_another_host_takes_over():
    zone = zone_of()
    door = responder(zone)
    assert summary(asked(door, "gone.node.consul")) == ("NOERROR", [])

    zone.take_members([Member("gone", 2, "10.0.0.7:7800", "alive", 1, 0, None, "0")])
    assert summary(asked(door, "gone.node.consul")) == ("NOERROR", ["A 10.0.0.7"])


@pytest.mark.parametrize("datacenter", ["fra1", "EU.west", "node", "dc"])
@pytest.mark.parametrize("form", ["{}", "{}.dc"])
def test_only_the_own_datacenter_has_names(datacenter: str, form: str) -> None:
    """In each form of a name, if the datacenter is set."""
    web = instance("web", "w1", "10.0.0.5", tags=("v2",))
    door = responder(zone_of(web, datacenter=datacenter))
    names = ["web.service", "v2.web.service", "_web._tcp.service", "_web._v2.service"]
    for name in [*names, "w1.web.instance", "web-1.node", "0a000005.addr"]:
        for own in (name, f"{name}.{form.format(datacenter)}"):
            assert summary(asked(door, f"{own}.consul")) == ("NOERROR", ["A 10.0.0.5"]), own
        for other in ("dc1", "west", f"x.{datacenter}"):
            answer = asked(door, f"{name}.{form.format(other)}.disco.internal")
            assert (answer.rcode(), answer.answer) == (dns.rcode.NXDOMAIN, [])
    assert summary(asked(door, f"{form.format(datacenter)}.consul")) == ("NOERROR", [])
    assert summary(asked(door, f"{form.format('dc1')}.consul")) == ("NXDOMAIN", [])


def test_names_between_two_domains_exist() -> None:
    """Also where the zone has no such name."""
    door = responder(zone_of(datacenter="dc1"), SERIAL, "a.b.consul")
    assert summary(asked(door, "b.consul")) == ("NOERROR", [])
    assert summary(asked(door, "c.consul")) == ("NXDOMAIN", [])


def test_the_domain_itself(small: Responder) -> None:
    """It has an SOA, which forbids to cache negative answers, and its name server."""
    soa = "SOA ns.consul. hostmaster.consul. 7 3600 600 86400 0"
    assert summary(asked(small, "consul", "SOA"))[1] == [soa]
    assert summary(asked(small, "consul", "NS"))[1] == ["NS ns.consul."]
    assert summary(asked(small, "consul", "A"))[1] == []


def test_targets_are_in_the_domain_of_the_question(small: Responder) -> None:
    """The addresses of the targets come along, each once."""
    answer = asked(small, "web.service.disco.internal", "SRV", edns=1232)

    assert {str(it) for it in answer.answer[0]} == {
        "1 1 80 0a000001.addr.disco.internal.",
        "1 1 8080 0a000002.addr.disco.internal.",
    }
    assert {str(it) for it in answer.additional} == {
        "0a000001.addr.disco.internal. 0 IN A 10.0.0.1",
        "0a000002.addr.disco.internal. 0 IN A 10.0.0.2",
    }


def test_changes_apply_to_the_next_answer() -> None:
    """Instances come, change and go; the last one takes the name along."""
    zone = zone_of(instance("web", "web-1", "10.0.0.1"))
    door = responder(zone)
    assert summary(asked(door, "web.service.consul")) == ("NOERROR", ["A 10.0.0.1"])

    zone.apply(ServiceEvent("updated", "", instance("web", "web-1", "10.0.0.2", tags=("new",))))
    assert summary(asked(door, "web.service.consul")) == ("NOERROR", ["A 10.0.0.2"])
    assert summary(asked(door, "new.web.service.consul")) == ("NOERROR", ["A 10.0.0.2"])

    zone.apply(ServiceEvent("removed", "", None, instance("web", "web-1", "10.0.0.2")))
    zone.apply(ServiceEvent("synced", ""))
    assert summary(asked(door, "web.service.consul")) == ("NXDOMAIN", [])


def test_only_the_small_services_last_asked_for_keep_their_records(monkeypatch):
    """The others are made again, also after a change that came while they were not cached."""
    monkeypatch.setattr(module, "SMALL_MAX", 2)
    zone = zone_of(*(instance(name, "1", f"10.0.0.{at}") for at, name in enumerate("xyz")))
    door = responder(zone)
    for _ in range(10):
        assert summary(asked(door, "x.service.consul")) == ("NOERROR", ["A 10.0.0.0"])
    hosts = [zone.find([name, "service"]) for name in "xyz"]
    assert [it.version.current for it in hosts] == [False, True, True]

    zone.apply(ServiceEvent("updated", "", instance("x", "1", "10.0.0.9")))
    assert summary(asked(door, "x.service.consul")) == ("NOERROR", ["A 10.0.0.9"])


def rcode(of: Responder, query: dns.message.Message, *, allowed: bool = True) -> str:
    """Return the code of the answer to a query."""
    wire = of.answer(query.to_wire(), allowed=allowed)
    assert wire is not None
    return dns.rcode.to_text(dns.message.from_wire(wire).rcode())


def test_queries_that_are_not_served(small: Responder) -> None:
    """Each has its code; a response gets no answer at all."""
    good = dns.message.make_query("web.service.consul", "A")
    assert rcode(small, dns.message.make_query("example.com", "A")) == "REFUSED"
    assert rcode(small, dns.message.make_query("consul", "TXT", rdclass="CH")) == "REFUSED"
    assert rcode(small, good, allowed=False) == "REFUSED"
    assert rcode(responder(FedZone(), serial=None), good) == "SERVFAIL"
    assert rcode(small, dns.message.make_query("consul", "SOA", use_edns=1)) == "BADVERS"

    notify = dns.message.make_query("consul", "SOA")
    notify.set_opcode(dns.opcode.NOTIFY)
    assert rcode(small, notify) == "NOTIMP"
    two = dns.message.make_query("web.service.consul", "A")
    two.question.append(dns.message.make_query("db.service.consul", "A").question[0])
    assert rcode(small, two) == "FORMERR"
    assert small.answer(dns.message.make_response(good).to_wire()) is None
    assert small.answer(b"\0" * 11) is None


def test_the_flags_of_a_resolver_are_repeated(small: Responder) -> None:
    """RD, CD and DO are; recursion is not available."""
    query = dns.message.make_query("web.service.consul", "A", want_dnssec=True)
    query.flags |= dns.flags.CD
    answer = dns.message.from_wire(small.answer(query.to_wire()) or b"")

    assert answer.flags == dns.flags.QR | dns.flags.AA | dns.flags.RD | dns.flags.CD
    assert answer.ednsflags == dns.flags.DO
    assert answer.payload == EDNS_BYTES


@pytest.fixture(scope="module")
def large() -> Responder:
    """Return a responder with 10,000 instances of one service."""
    return responder(
        zone_of(
            *(instance("web", f"w{n}", f"10.1.{n >> 8}.{n & 255}", 1 + n) for n in range(10_000))
        )
    )


@pytest.mark.parametrize(
    ("kind", "tcp", "edns", "least"),
    [
        ("A", False, None, 28),
        ("A", False, 4096, 70),
        ("A", False, 800, 45),
        ("SRV", False, None, 10),
        ("A", True, None, 4_000),
        ("SRV", True, None, 1_600),
    ],
)
def test_a_large_answer_is_truncated(
    large: Responder, kind: str, tcp: bool, edns: int | None, least: int
) -> None:
    """By UDP the client learns of it; each answer has other instances."""
    answer = asked(large, "web.service.consul", kind, tcp=tcp, edns=edns)

    assert len(answer.answer[0]) >= least
    assert bool(answer.flags & dns.flags.TC) is not tcp
    if not tcp:  # the selection is the same code, and dnspython is slow to read 4,000 records
        again = asked(large, "web.service.consul", kind, edns=edns)
        assert set(answer.answer[0]) != set(again.answer[0])


@pytest.mark.parametrize("offered", [4_096, 8_192])
def test_only_a_client_on_loopback_gets_the_size_that_it_offers(large, offered):
    query = dns.message.make_query("web.service.consul", "SRV", use_edns=0, payload=offered)
    near, far = (large.answer(query.to_wire(), loopback=it) for it in (True, False))
    assert offered - 50 < len(near) <= offered
    assert EDNS_BYTES - 50 < len(far) <= EDNS_BYTES
    assert dns.message.from_wire(near).payload == EDNS_BYTES


@pytest.mark.parametrize("datacenter", [None, "dc1", "eu.west", "node"])
def test_the_ends_of_a_name_exist(datacenter: str | None) -> None:
    """Else a resolver that asks for one more label at a time would not reach it (RFC 8020)."""
    luck = random.Random(1)

    def word() -> str:
        words = ("a", "b", "_a", "_tcp", "service", "node", "dc", "1", "v1.2", "a.b")
        return ".".join(luck.choices(words, k=luck.randint(1, 3)))

    for _ in range(100):
        service, own, tag, node = word(), word(), word(), word()
        zone = zone_of(instance(service, own, "10.0.0.1", tags=(tag, "t")), datacenter=datacenter)
        zone.take_members([Member(node, 1, "10.0.0.5:7800", "alive", 1, 0, None, "0")])
        services = (service, f"{tag}.{service}", f"_{service}._tcp", f"_{service}._t")
        names = [f"{it}.service" for it in services]
        names += [f"{own}.{service}.instance", f"{node}.node", "0a000001.addr", "ns"]
        ends = ("", f".{datacenter or 'dc1'}", f".{datacenter or 'dc1'}.dc")
        for labels in (f"{name}{end}".split(".") for name in names for end in ends):
            for at in range(len(labels)):
                assert zone.find(labels[at:]) is not None, (labels, at)


def check_mutated(door: Responder, number: int, seed: int) -> None:
    """Ask malformed queries: each answer is one, to this query, and not too long."""
    luck = random.Random(seed)
    answered = 0
    for _ in range(number):
        query = mutated(luck)
        wire = door.answer(query)
        if len(query) < 12 or query[2] & 0x80:
            assert wire is None, query
            continue
        assert wire is not None, query
        assert wire[:2] == query[:2]
        assert wire[2] & 0x80
        has_opt = re.search(rb"(?s)(\x00|[\xc0-\xff].)\x00\x29", query)  # after a root or pointer
        assert len(wire) <= (EDNS_BYTES if has_opt else UDP_BYTES), query
        dns.message.from_wire(wire)
        answered += wire[3] & 0xF == 0
    assert answered > number / 50  # some of them reached the zone


def test_malformed_queries(small: Responder) -> None:
    """No query raises an error."""
    check_mutated(small, 2_000, seed=1)


@pytest.mark.soak
@pytest.mark.timeout(600)
def test_many_malformed_queries(large: Responder) -> None:
    """The same with 100,000 queries, and a service that fills every answer."""
    check_mutated(large, 100_000, seed=2)
