"""The setting `a_record_limit` of the DNS door. No socket, no agent."""

from collections import Counter

import dns.flags
import pytest
from dns.rdatatype import ANY

from discoagent.config.config import ConfigError, load_door
from discoagent.config.settings import A_RECORD_LIMIT_MAX
from discoagent.doors.dns import service
from discoagent.doors.dns.aliases import Resolved
from discoagent.doors.dns.hosts import Contents, packed
from discoagent.doors.dns.responder import Responder
from tests.doors.dns.queries import query
from tests.doors.dns.zones import asked, instance, summary, zone_of

pytestmark = pytest.mark.thorough

WEB = "web.service.consul"


def ipv4(count):
    return [f"10.1.{it >> 8}.{it & 255}" for it in range(count)]


def ipv6(count):
    return [f"fd00::{it + 1:x}" for it in range(count)]


BOTH = ipv4(4) + ipv6(4)
LEADING_TO_BOTH = {
    "addresses": BOTH,
    "duplicates": BOTH * 2,
    "an own name": ["app.service.consul"],
    "an outside name": ["db.test"],
    "names and addresses": ["app.service.consul", "db.test", *ipv4(2)],
}
each_way = pytest.mark.parametrize("addresses", LEADING_TO_BOTH.values(), ids=LEADING_TO_BOTH)


def door(addresses, limit, outside=BOTH):
    """Return a responder whose service `web` has these addresses. It must have nothing to log."""
    zone = zone_of(
        *(
            instance(name, f"i{port}", address, port, meta={"port": str(port)})
            for name, each in {"web": addresses, "app": BOTH}.items()
            for port, address in enumerate(each, 1)
        )
    )
    return Responder(
        zone,
        ["consul"],
        ttl=0,
        serial=lambda: 1,
        resolved=lambda _: Resolved(tuple(map(packed, outside))),
        incomplete=lambda *it: pytest.fail(f"logged {it}"),
        a_record_limit=limit,
    )


def counts(answer):
    """Return the number of distinct address records by type."""
    return {it.rdtype.name: len(it) for it in answer.answer if it.rdtype.name != "CNAME"}


@each_way
@pytest.mark.parametrize(
    ("kind", "expected"), [("A", {"A": 3}), ("AAAA", {"AAAA": 3}), ("ANY", {"A": 3, "AAAA": 3})]
)
def test_each_answer_is_a_new_selection_without_tc(addresses, kind, expected):
    limited = door(addresses, 3)
    _, whole = summary(asked(door(addresses, 0), WEB, kind))
    for transport in ({}, {"edns": 1_232}, {"tcp": True}):
        unseen = set(whole)
        for _ in range(50):
            answer = asked(limited, WEB, kind, **transport)
            assert (counts(answer), answer.flags & dns.flags.TC) == (expected, 0)
            unseen.difference_update(summary(answer)[1])
            if not unseen:
                break
        assert not unseen


@each_way
def test_without_a_limit_or_within_it_an_answer_has_all(addresses):
    for limit in (0, 4, 5):
        assert counts(asked(door(addresses, limit), WEB, "ANY")) == {"A": 4, "AAAA": 4}


@each_way
def test_srv_records_their_targets_addresses_and_txt_are_not_limited(addresses):
    for kind in ("SRV", "TXT"):
        limited, whole = (asked(door(addresses, it), WEB, kind, tcp=True) for it in (1, 0))
        assert len(limited.answer[0]) == len(addresses)
        assert sum(map(len, limited.additional)) == sum(map(len, whole.additional))


@pytest.mark.parametrize("names", [[], ["db.test"]])
def test_duplicates_and_weights_do_not_raise_the_chance_of_an_address(monkeypatch, names):
    light, heavy = ipv4(2)
    unpack = service._entry

    def weighted(*row):
        entry = unpack(*row)
        return entry._replace(weight=100) if entry.address == heavy else entry

    monkeypatch.setattr(service, "_entry", weighted)
    limited = door([light, *[heavy] * 9, *names], 1, outside=[heavy])

    chosen = Counter(limited.answer(query())[-4:] for _ in range(1_000))

    assert 400 < chosen[packed(light)] < 600  # six standard deviations


@pytest.mark.parametrize("addresses", [ipv4(100), ["db.test"]], ids=["addresses", "a name"])
def test_tc_is_set_only_if_the_chosen_records_do_not_fit(addresses):
    low, high = (door(addresses, it, outside=ipv4(100)) for it in (25, 50))

    assert not asked(low, WEB).flags & dns.flags.TC
    assert asked(high, WEB).flags & dns.flags.TC
    assert counts(asked(high, WEB, tcp=True)) == {"A": 50}


def test_the_highest_limit_fits_into_an_answer_by_tcp():
    limited = door(["db.test"], A_RECORD_LIMIT_MAX, outside=ipv4(2_000) + ipv6(2_000))

    answer = limited.answer(query(kind=ANY), tcp=True)

    answer_count = int.from_bytes(answer[6:8])  # parsing the records would be slow
    assert answer_count == 1 + 2 * A_RECORD_LIMIT_MAX  # with the CNAME


@pytest.mark.parametrize(
    ("limit", "spared"),
    [(3, (Contents, "__iter__")), (3, (service, "_entry")), (4, (Responder, "_look_up"))],
    ids=["reads no other address", "unpacks no instance", "is cached within the limit"],
)
def test_a_repeated_query(monkeypatch, limit, spared):
    limited = door(BOTH, limit)
    asked(limited, WEB)
    monkeypatch.delattr(*spared)

    assert counts(asked(limited, WEB)) == {"A": limit}


@pytest.mark.parametrize("text", ["", "a_record_limit = 0"])
def test_the_default_is_0(tmp_path, text):
    file = tmp_path / "agent.toml"
    file.write_text(f"[dns]\n{text}\n")

    assert load_door("dns", file, {}, {}).door.a_record_limit == 0


@pytest.mark.parametrize("value", ["-1", "1001", "1.5", "true", '"all"', "[3]"])
def test_an_invalid_value_is_refused_with_its_line(tmp_path, value):
    file = tmp_path / "agent.toml"
    file.write_text(f"[dns]\n\na_record_limit = {value}\n")

    with pytest.raises(ConfigError, match=r"agent\.toml:3: dns\.a_record_limit must be"):
        load_door("dns", file, {}, {})
