"""The answers of the DNS door for instances whose address is a host name. No socket, no lookup."""

import dns.flags
import dns.message
import dns.rcode
import pytest

from discoagent.doors.dns.aliases import CHAIN_MAX, Resolved
from discoagent.doors.dns.hosts import NAMES_MAX, packed
from discoagent.doors.dns.responder import Responder, UnresolvedError
from discoagent.model.instance import ServiceEvent
from tests.doors.dns.zones import asked, instance, zone_of


def known(*addresses):
    return Resolved(tuple(map(packed, addresses)))


OUTSIDE = {
    "db1.test": known("10.2.0.1", "fd02::1"),
    "db2.test": known("10.2.0.2"),
    "gone.test": known(),
    "broken.test": Resolved(failed=True),
    "new.test": Resolved(failed=True, due=True),
    "many.test": known(*(f"10.3.0.{n}" for n in range(100))),
}
OTHERS = {
    "app": ["10.1.0.1", "fd01::1"],
    "hop": ["db1.test"],
    "pair": ["db2.test", "10.1.0.2"],
    "back": ["db.service.consul"],
    **{f"c{n}": [f"c{n - 1}.service.consul" if n else "10.1.0.3"] for n in range(CHAIN_MAX + 1)},
}


def outside(name):
    return OUTSIDE[name.lower().removesuffix(".")]


def door(*addresses, resolved=outside, zone=None):
    """Return a responder whose service `db` has these addresses."""
    zone = zone or zone_of()
    for name, each in {**OTHERS, "db": addresses}.items():
        for number, address in enumerate(each):
            zone.apply(ServiceEvent("added", "", instance(name, f"i{number}", address)))
    domains = ["disco.internal", "consul"]
    return Responder(zone, domains, ttl=7, serial=lambda: 1, resolved=resolved)


def records(section):
    """Return the records in the order of their sets, with `@` for the name that is asked for."""
    lines = (line for each in section for line in sorted(str(each).splitlines()))
    return [it.replace("db.service.consul.", "@").replace(" IN ", " ") for it in lines]


@pytest.mark.parametrize(
    ("addresses", "kind", "expected"),
    [
        ("db1.test", "A", ["@ 7 CNAME db1.test.", "db1.test. 0 A 10.2.0.1"]),
        ("db1.test", "AAAA", ["@ 7 CNAME db1.test.", "db1.test. 0 AAAA fd02::1"]),
        ("db2.test", "AAAA", ["@ 7 CNAME db2.test."]),
        ("DB2.test. db2.test", "A", ["@ 7 CNAME db2.test.", "db2.test. 0 A 10.2.0.2"]),
        ("new.test", "CNAME", ["@ 7 CNAME new.test."]),
        ("new.test", "TXT", ['@ 7 TXT ""']),
        ("gone.test", "A", ["@ 7 CNAME gone.test."]),
        ("broken.test", "A", ["@ 7 CNAME broken.test."]),
        ("db1.test db2.test", "A", ["@ 7 A 10.2.0.1", "@ 7 A 10.2.0.2"]),
        ("db1.test db2.test", "AAAA", ["@ 7 AAAA fd02::1"]),
        ("db1.test db2.test", "CNAME", []),
        ("db1.test 10.1.0.9", "A", ["@ 7 A 10.1.0.9", "@ 7 A 10.2.0.1"]),
        ("db1.test 10.2.0.1", "ANY", ["@ 7 A 10.2.0.1", "@ 7 AAAA fd02::1"]),
        ("broken.test 10.1.0.9", "A", ["@ 7 A 10.1.0.9"]),
        ("broken.test 10.1.0.9", "AAAA", []),
        ("gone.test none.service.consul", "A", []),
        ("broken.test gone.test", "A", "SERVFAIL"),
        ("none.service.consul", "A", ["@ 7 CNAME none.service.consul."]),
        ("pair.service.consul 10.1.0.2", "A", ["@ 7 A 10.1.0.2", "@ 7 A 10.2.0.2"]),
        ("db.service.consul", "A", "SERVFAIL"),
        ("back.service.consul", "A", "SERVFAIL"),
        ("back.service.consul 10.1.0.9", "A", ["@ 7 A 10.1.0.9"]),
        (f"c{CHAIN_MAX}.service.consul", "A", "SERVFAIL"),
        (f"c{CHAIN_MAX}.service.consul gone.test", "A", "SERVFAIL"),
        (f"c{CHAIN_MAX - 1}.service.consul gone.test", "A", ["@ 7 A 10.1.0.3"]),
        (
            "hop.service.consul",
            "A",
            [
                "@ 7 CNAME hop.service.consul.",
                "hop.service.consul. 7 CNAME db1.test.",
                "db1.test. 0 A 10.2.0.1",
            ],
        ),
    ],
)
def test_the_addresses_behind_host_names(addresses, kind, expected):
    answer = asked(door(*addresses.split()), "db.service.consul", kind)
    found = dns.rcode.to_text(answer.rcode()) if answer.rcode() else records(answer.answer)
    assert found == expected


@pytest.mark.parametrize(
    ("target", "address"),
    [
        ("app.service.consul", "10.1.0.1"),
        ("App.service.dc1.disco.internal.", "10.1.0.1"),
        ("i0.app.instance.consul", "10.1.0.1"),
        ("web-1.node.consul", "10.0.0.5"),
        ("0a010007.addr.consul", "10.1.0.7"),
        (f"c{CHAIN_MAX - 1}.service.consul", "10.1.0.3"),
    ],
)
@pytest.mark.parametrize("name", ["db.service", "i0.db.instance"])
def test_a_cname_into_the_own_zone_is_followed(name, target, address):
    answer = asked(door(target, resolved=None), f"{name}.consul")
    assert [str(it) for it in answer.resolve_chaining().answer] == [address]


def test_targets_of_srv_records_come_with_their_addresses():
    """Those of one name come all or not at all, and are no reason to truncate the answer."""
    of = door("db1.test", "app.service.consul", "gone.test", "many.test", "10.1.0.9")
    answer = asked(of, "db.service.consul", "SRV")
    assert (len(answer.answer[0]), answer.flags & dns.flags.TC) == (5, 0)
    assert sorted(records(answer.additional)) == [
        "0a010009.addr.consul. 7 A 10.1.0.9",
        "app.service.consul. 0 A 10.1.0.1",
        "app.service.consul. 0 AAAA fd01::1",
        "db1.test. 0 A 10.2.0.1",
        "db1.test. 0 AAAA fd02::1",
    ]
    assert len(records(asked(of, "db.service.consul", "SRV", tcp=True).additional)) == 105


@pytest.mark.parametrize("addresses", [["many.test"], ["many.test", "db1.test"]])
def test_too_many_addresses_are_truncated(addresses):
    assert asked(door(*addresses), "db.service.consul").flags & dns.flags.TC
    assert len(records(asked(door(*addresses), "db.service.consul", tcp=True).answer)) == 101


@pytest.mark.parametrize("kind", ["A", "SRV"])
def test_names_that_are_due_are_reported(kind):
    of = door("new.test", "db1.test")
    query = dns.message.make_query("db.service.consul", kind).to_wire()
    with pytest.raises(UnresolvedError) as raised:
        of.answer(query)
    assert raised.value.names == ["new.test"]
    assert "10.2.0.1" in dns.message.from_wire(of.answer(query, final=True)).to_text()


def test_a_bounded_and_stable_selection_of_many_names_is_looked_up():
    names = [f"db{n}.test" for n in range(NAMES_MAX + 9)]
    of = door(*names, resolved=lambda _: Resolved(due=True))
    selections = []
    for kind in ("A", "SRV"):
        with pytest.raises(UnresolvedError) as raised:
            of.answer(dns.message.make_query("db.service.consul", kind).to_wire(), tcp=True)
        selections.append(set(raised.value.names))
    assert selections[0] == selections[1]
    assert len(selections[0]) == NAMES_MAX


def test_a_change_of_the_target_applies_to_the_next_answer():
    zone = zone_of()
    of = door("app.service.consul", zone=zone)
    for _ in range(2):
        asked(of, "db.service.consul")
    zone.apply(ServiceEvent("updated", "", instance("app", "i0", "10.1.0.8")))
    assert records(asked(of, "db.service.consul").answer)[1:] == [
        "app.service.consul. 7 A 10.1.0.8"
    ]
