"""The work of the DNS door for an answer, counted. No socket, no agent."""

import dns.message
import pytest

from discoagent.doors.dns import cache, service
from discoagent.doors.dns.cache import AnswerCache
from discoagent.doors.dns.hosts import Contents, Version
from discoagent.model.instance import ServiceEvent
from tests.doors.dns_zones import asked, instance, responder, zone_of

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


def test_a_cache_of_half_the_size_gives_about_half_of_the_answers(monkeypatch):
    """And questions that come later get their place, too."""
    monkeypatch.setattr(cache, "CACHED_BYTES_MAX", 50 * 8_600)
    held, version = AnswerCache(), Version()

    def hits(numbers):
        found = 0
        for key in [(b"%d" % it, True) for it in numbers] * 200:
            if held.get(key) is None:
                held.add(key, version, bytes(1_000))
            else:
                found += 1
        return found / 200

    assert 40 < hits(range(100)) <= 50
    assert hits(range(100, 200)) > 20
