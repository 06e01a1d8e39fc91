"""The targets of SRV records with `node_targets`. No agent."""

from types import SimpleNamespace

import dns.flags
import dns.message
import pytest

from discoagent.doors.dns.responder import Responder
from tests.doors.dns.zones import instance, zone_of


def member(node, host, state="alive"):
    return SimpleNamespace(node=node, address=f"{host}:7800", state=state, labels={})


def door_of(addresses, members, datacenter="dc1"):
    found = (instance("db", str(number), it) for number, it in enumerate(addresses))
    zone = zone_of(*found, datacenter=datacenter)
    zone.take_members(members)
    options = {"ttl": 0, "serial": lambda: 1, "resolved": None, "node_targets": True}
    return zone, Responder(zone, ["consul"], **options)


def ask(door, name="db.service.consul", kind="SRV", **options):
    return dns.message.from_wire(
        door.answer(dns.message.make_query(name, kind).to_wire(), **options)
    )


def targets(door):
    """Return each target with its address, which a query for the target must give too."""
    answer = ask(door)
    found = {str(it.name): str(it[0]) for it in answer.additional}
    assert found.keys() == {str(it.target) for it in answer.answer[0]}
    assert found == {it: str(ask(door, it, "ANY").answer[0][0]) for it in found}
    return found


@pytest.mark.parametrize(("datacenter", "labels"), [("dc1", "dc1"), ("service", "service.dc")])
def test_a_node_an_address_and_a_host_name(datacenter, labels):
    members = [member("h1", "10.0.0.1"), member("h2.rack", "[fd00::2]")]
    _, door = door_of(["10.0.0.1", "fd00::2", "10.0.0.9", "h1.node.consul"], members, datacenter)

    assert targets(door) == {
        f"h1.node.{labels}.consul.": "10.0.0.1",
        f"h2.rack.node.{labels}.consul.": "fd00::2",
        f"0a000009.addr.{labels}.consul.": "10.0.0.9",
        "h1.node.consul.": "10.0.0.1",
    }


@pytest.mark.parametrize(
    "members",
    [
        [member("h1", "10.0.0.1", "down")],
        [member("x" * 64, "10.0.0.1")],
        [member("H1", "10.0.0.1"), member("h1", "10.0.0.2")],
    ],
    ids=["down", "too long", "its twin has the name"],
)
def test_a_cached_name_goes_when_it_no_longer_leads_to_the_address(members):
    zone, door = door_of(["10.0.0.1"], [member("h1", "10.0.0.1")])
    for _ in range(2):
        assert list(targets(door)) == ["h1.node.dc1.consul."]

    zone.take_members(members)
    assert list(targets(door)) == ["0a000001.addr.dc1.consul."]


def test_an_answer_has_all_records_that_fit():
    """These targets are shorter than the addresses that they stand for."""
    addresses = [f"fd00::{it}" for it in range(1, 1_501)]
    _, door = door_of(addresses, [member(it[6:], f"[{it}]") for it in addresses])

    assert len(ask(door, tcp=True).answer[0]) == 1_500
    assert ask(door).flags & dns.flags.TC
