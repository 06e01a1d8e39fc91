"""Builds DNS zones from instances, queries them without sockets, and summarizes answers."""

import dns.flags
import dns.message
import dns.name
import dns.rcode
import dns.rdatatype

from discoagent.client.watching.rows import key_of
from discoagent.doors.dns.aliases import Resolved
from discoagent.doors.dns.question import EDNS_BYTES, UDP_BYTES
from discoagent.doors.dns.responder import Responder
from discoagent.doors.dns.zone import Zone
from discoagent.doors.instances import Instances
from discoagent.doors.location import Location
from discoagent.model.instance import (
    Body,
    Instance,
    Lifetime,
    Member,
    Owner,
    ServiceEvent,
    pack_owner,
    row_of,
)

SERIAL = 7
OWNER = pack_owner(Owner(1000, 7), 1, ("static",))


def instance(
    service: str,
    id: str,  # noqa: A002 - the field's name
    address: str,
    port: int | None = 80,
    *,
    tags: tuple[str, ...] = (),
    meta: dict[str, str] | None = None,
    state: str = "passing",
) -> Instance:
    """Return an instance as the follower has it."""
    body = Body(address, port, tags, meta or {}, state, Lifetime("static"), 0, 0, (1, 1))
    return Instance.from_row((service, id, "a", "", OWNER, body.pack()))


class FedZone(Zone):
    """A zone that holds the instances of its events, as the follower does for the real one."""

    def __init__(self, *arguments):
        self._held = Instances()
        super().__init__(self._held.packed, *arguments)

    def apply(self, event):
        if event.instance is not None:
            self._held.rows.put(row_of(event.instance))
        elif event.before is not None:
            self._held.rows.pop(key_of(row_of(event.before)))
        if about := event.instance or event.before:
            self._held.changed(about)
        super().apply(event)


def zone_of(*instances: Instance, datacenter: str | None = None) -> Zone:
    """Return a zone with these instances."""
    zone = FedZone(["127.0.0.1"])
    zone.take_location(Location((datacenter,) if datacenter else ()))
    for each in instances:
        zone.apply(ServiceEvent("added", "", each))
    zone.take_members(
        [
            Member("web-1", 1, "10.0.0.5:7800", "alive", 1, 0, None, "0"),
            Member("six.example", 1, "[fd00::5]:7800", "suspect", 1, 0, None, "0"),
            Member("gone", 1, "10.0.0.6:7800", "down", 1, 0, None, "0"),
        ]
    )
    return zone


def responder(zone: Zone, serial: int | None = SERIAL, *more: str) -> Responder:
    """Return a responder for both default domains and more. No other name has an address."""
    domains = ["disco.internal", "consul", *more]
    return Responder(zone, domains, ttl=0, serial=lambda: serial, resolved=lambda _: Resolved())


def asked(
    of: Responder, name: str, kind: str = "A", *, tcp: bool = False, edns: int | None = None
) -> dns.message.Message:
    """Ask a question, and return the answer, which has to be one to this question."""
    query = dns.message.make_query(name, kind, use_edns=edns is not None, payload=edns or 0)
    wire = of.answer(query.to_wire(), tcp=tcp)
    assert wire is not None
    assert len(wire) <= (65_535 if tcp else min(max(edns or 0, UDP_BYTES), EDNS_BYTES))
    answer = dns.message.from_wire(wire)
    assert query.is_response(answer)
    assert answer.question == query.question  # the letters of the name, too
    assert str(answer.question[0].name) == str(query.question[0].name)
    return answer


def summary(answer: dns.message.Message) -> tuple[str, list[str]]:
    """Return the code and the sorted records of an answer, which has the SOA if there are none."""
    records = sorted(
        f"{dns.rdatatype.to_text(it.rdtype)} {data}" for it in answer.answer for data in it
    )
    authority = [str(it.name) for it in answer.authority]
    expected = [] if records else ["consul."]
    assert authority == expected
    assert bool(answer.flags & dns.flags.AA)
    return dns.rcode.to_text(answer.rcode()), records
