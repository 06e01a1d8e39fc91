"""The work of the DNS door for an answer, counted. No socket, no agent."""

import dns.message
import pytest

from discoagent.client.lookups import LookupBatch
from discoagent.doors.dns import cache, service
from discoagent.doors.dns.cache import Answer, AnswerCache
from discoagent.doors.dns.hosts import Contents, Hosts, Version
from discoagent.model.instance import ServiceEvent
from tests.doors.dns.queries import opt, query
from tests.doors.dns.zones import asked, instance, responder, zone_of

pytestmark = pytest.mark.thorough

SERVICES, EACH = 6, 1_000


@pytest.fixture(scope="module")
def door():
    return responder(
        zone_of(
            *(
                instance(f"s{s}", f"i.{n}", f"10.{s}.{n >> 8}.{n & 255}", tags=("all", f"own.{n}"))
                for s in range(SERVICES)
                for n in range(EACH)
            )
        )
    )


@pytest.mark.parametrize(
    ("form", "kind", "most"),
    [
        *(("s{s}.service", kind, 0) for kind in ("A", "AAAA", "SRV", "TXT", "ANY")),
        ("_s{s}._all.service", "SRV", 0),
        ("all.s{s}.service", "A", 0),
        ("s{s}.query", "A", 0),
        ("none{n}.s{s}.service", "A", 0),
        ("none{n}.s{s}.instance", "A", 0),
        ("{n}.s{s}.instance", "A", 0),
        ("own.{n}.s{s}.service", "SRV", 3),
        ("i.{n}.s{s}.instance", "SRV", 2),
    ],
)
def test_an_unchanged_service_is_not_unpacked_again(door, monkeypatch, form, kind, most):
    """Whatever else is asked, and without the cache of answers. A name of one instance reads it."""
    monkeypatch.setattr(cache, "CACHED_BYTES_MAX", 0)
    unpacked, unpack = [], service._entry
    monkeypatch.setattr(service, "_entry", lambda *it: unpacked.append(it) or unpack(*it))
    for n in range(3):
        unpacked.clear()
        for s in range(SERVICES):
            answer = asked(door, f"{form.format(s=s, n=n)}.consul", kind)
            assert (answer.rcode() == dns.rcode.NXDOMAIN) == form.startswith("none")
        assert n == 0 or most * SERVICES // 2 <= len(unpacked) <= most * SERVICES


def test_a_change_unpacks_only_its_instance():
    zone = zone_of(*(instance("web", f"i{n}", f"10.9.0.{n}", tags=("a",)) for n in range(20)))
    door = responder(zone)
    asked(door, "a.web.service.consul")
    before = service._entry.cache_info().misses

    zone.apply(ServiceEvent("updated", "", instance("web", "i0", "10.9.0.0", tags=("b",))))

    assert len(asked(door, "a.web.service.consul").answer[0]) == 19
    assert service._entry.cache_info().misses == before + 1


@pytest.mark.parametrize("count", [1, 16, 17, 60, 64])
def test_records_that_fit_come_once_each_and_any_may_be_the_first(count):
    items = [bytes((it,)) * (1 + it % 3) for it in range(count)]
    contents, room = Contents(items * 2), sum(12 + len(it) for it in items)
    orders = [contents.shuffled(room, 12) for _ in range(2_000)]

    assert all(sorted(it) == items for it in orders)
    assert {it[0] for it in orders} == {*items}


@pytest.mark.parametrize(
    ("kind", "count", "payload", "is_cached"),
    [
        ("A", 20, 512, True),
        ("A", 400, 4_096, True),
        ("AAAA", 1, 512, True),  # only the SOA
        ("TXT", 20, 512, True),
        ("SRV", 12, 1_232, True),
        ("SRV", 20, 1_232, False),  # some addresses do not fit
        ("SRV", 330, 65_000, False),  # beyond the reach of pointers
        ("A", 200, 512, False),
    ],
)
def test_a_repeated_query(monkeypatch, kind, count, payload, is_cached):
    """The SRV targets differ in length, and some share an address."""
    addresses = [f"fd00::{n}" if n % 2 else f"10.0.0.{n // 4}" for n in range(count)]
    of = responder(
        zone_of(*(instance("web", f"i{n}", it, n + 1) for n, it in enumerate(addresses)))
    )
    lookups, look_up = [], of._look_up
    monkeypatch.setattr(
        of, "_look_up", lambda *it, **more: lookups.append(it) or look_up(*it, **more)
    )
    packet = query(opt(payload=payload), kind=dns.rdatatype.from_text(kind))

    answers = [dns.message.from_wire(of.answer(packet, loopback=True)) for _ in range(5)]

    assert len(lookups) == (1 if is_cached else 5)
    assert len(of.answer(packet, loopback=False)) <= 1_232
    for answer in answers:
        assert answer.edns == 0
        if is_cached:
            assert answer == answers[0]  # in any order
        if kind == "SRV":
            glue = {it.name: it[0].to_digestable().hex().encode() for it in answer.additional}
            assert answer.answer[0][0].target in glue
            assert all(name[0] == address for name, address in glue.items())


def test_a_cache_of_half_the_size_gives_about_half_of_the_answers(monkeypatch):
    """And questions that come later get their place, too."""
    monkeypatch.setattr(cache, "CACHED_BYTES_MAX", 50 * 1_600)
    held, hosts = AnswerCache(LookupBatch().count), Hosts(version=Version(), service="web")

    def hits(numbers):
        found = 0
        for key in [(b"%d" % it, True) for it in numbers] * 200:
            if held.get(key) is None:
                held.add(key, hosts, Answer(bytes(1_000), [], {}, b""))
            else:
                found += 1
        return found / 200

    assert 40 < hits(range(100)) <= 50
    assert hits(range(100, 200)) > 20


def test_a_service_that_keeps_changing_does_not_fill_the_cache(monkeypatch):
    monkeypatch.setattr(cache, "CACHED_BYTES_MAX", 5_000)
    held, key = AnswerCache(LookupBatch().count), (b"web", True)

    for number in range(10):
        head = bytes([number]) * 1_000
        held.add(key, Hosts(version=Version(), service="web"), Answer(head, [], {}, b""))
        assert held.get(key) == head
