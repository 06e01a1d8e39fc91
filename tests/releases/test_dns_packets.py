"""The DNS door gives the answers of the previous release, also for unusual queries."""

import random
import re
import socket
import struct
from collections import Counter

import dns.message
import pytest
from dns.rcode import BADVERS, FORMERR, NOERROR, NOTIMP, NXDOMAIN, REFUSED, SERVFAIL

from tests.doors.dns.queries import generated, mutated
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site
from tests.soak import in_soak
from tests.waiting import DEADLINE

pytestmark = pytest.mark.releases

SOA_TIMES = struct.pack(">III", 3_600, 600, 86_400)  # they follow the serial


def without_serial(answer):
    """Return the bytes of an answer without the SOA's serial, which differs between doors."""
    return re.sub(b"(?s).{4}" + re.escape(SOA_TIMES), SOA_TIMES, answer.wire)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("count", [3_000, in_soak(100_000)])
def test_generated_and_mutated_packets(code_of, count):
    luck, codes = random.Random(count), Counter()
    with Site() as site:
        host = site.host("a").start(TODAY)
        # A single instance, because the order of several is random.
        host.ask("register", service="web", port=80, tags=["v2"], lifetime=["static"])
        doors = [site.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(2)]
        for door, code in zip(doors, (code_of(PREVIOUS), TODAY), strict=True):
            door.settimeout(DEADLINE)
            door.connect(("127.0.0.1", host.door(code, "discoagent-dns")))

        for _ in range(count):
            packet = luck.choice((generated, mutated))(luck)
            for door in doors:
                door.send(packet)
            if len(packet) < 12 or packet[2] & 0x80:
                continue  # an answer to it would upset the following comparisons
            before, now = (dns.message.from_wire(door.recv(65_535)) for door in doors)
            assert without_serial(now) == without_serial(before), packet
            codes[before.rcode()] += 1

    assert codes.keys() == {NOERROR, FORMERR, SERVFAIL, NXDOMAIN, NOTIMP, REFUSED, BADVERS}
    assert codes[NOERROR] > count / 10
