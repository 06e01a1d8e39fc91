"""Which options and additional records of a query the DNS door skips, and which it rejects."""

import dns.message
import dns.rcode
import pytest

from discoagent.doors.dns.responder import QUERY_BYTES_MAX
from tests.doors.dns.queries import OPTIONS, RECORDS, SIGNATURE, WEB, opt, option, pointer, query
from tests.doors.dns.zones import instance, responder, summary, zone_of

PADDING_MAX = QUERY_BYTES_MAX - len(query(opt(option(12))))
ACCEPTED = {
    **{name: query(opt(it)) for name, it in OPTIONS.items()},
    **{name: query(it, opt(), it) for name, it in RECORDS.items()},
    "all options": query(opt(*OPTIONS.values())),
    "the longest query": query(opt(option(12, bytes(PADDING_MAX)))),
    "a compressed root": query(opt(owner=pointer(11 + len(WEB)))),
    "a compressed question": query(opt(), name=WEB[:-1] + pointer(4)),
}
MALFORMED = {
    "TSIG": query(opt(), SIGNATURE),
    "a second OPT": query(opt(), opt()),
    "too long": query(opt(option(12, bytes(PADDING_MAX + 1)))),
    "an OPT that is not at the root": query(opt(owner=pointer(12))),
    "an option that exceeds its record": query(opt(option(3, b"ab")[:-1]), RECORDS["address"]),
    "half of an option's header": query(opt(b"\0\3"), RECORDS["address"]),
    "a truncated record": query(RECORDS["address"])[:-1],
    "a missing record": query(opt(), b""),
    "trailing bytes": query(opt()) + b"\0",
    "a pointer loop": query(name=b"\1a" + pointer(12)),
    "a reserved label type": query(name=b"\x40\4"),
    "a name of 256 bytes": query(name=b"\1a" * 126 + b"\2aa\0"),
}


@pytest.fixture
def door():
    return responder(zone_of(instance("web", "web-1", "10.0.0.1")))


@pytest.mark.parametrize("case", ACCEPTED)
def test_it_is_answered_like_a_plain_query(door, case):
    answer = door.answer(ACCEPTED[case])

    assert answer == door.answer(query(opt()))
    assert summary(dns.message.from_wire(answer)) == ("NOERROR", ["A 10.0.0.1"])


@pytest.mark.parametrize("case", MALFORMED)
def test_it_gets_formerr(door, case):
    assert dns.message.from_wire(door.answer(MALFORMED[case])).rcode() == dns.rcode.FORMERR


def test_a_name_may_have_255_bytes(door):
    answer = door.answer(query(name=b"\1a" * 127 + b"\0"))

    assert dns.message.from_wire(answer).rcode() == dns.rcode.REFUSED
