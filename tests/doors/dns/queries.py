"""DNS queries as bytes: built from their parts, generated, and mutated."""

import struct

import dns.name
from dns.rdatatype import AAAA, ANY, CNAME, OPT, SRV, TSIG, TXT, A

from discoagent.doors.dns.responder import QUERY_BYTES_MAX

WEB = dns.name.from_text("web.service.consul").to_wire()
ROOT = b"\0"


def pointer(offset):
    return struct.pack(">H", 0xC000 | offset)


def option(code, data=b""):
    return struct.pack(">HH", code, len(data)) + data


def record(kind, data, owner=ROOT, rdclass=1, ttl=0):
    return owner + struct.pack(">HHIH", kind, rdclass, ttl, len(data)) + data


def opt(*options, owner=ROOT, payload=1_232, flags=0):
    return record(OPT, b"".join(options), owner, payload, flags)


def query(*additional, name=WEB, kind=A, flags=0):
    header = struct.pack(">HHHHHH", 0x1234, flags, 1, 0, 0, len(additional))
    return b"".join((header, name, struct.pack(">HH", kind, 1), *additional))


OPTIONS = {
    "subnet": option(8, b"\0\1\x18\0\xc0\0\2"),
    "subnet of an unknown family": option(8, b"\0\7\xff\xff"),
    "client cookie": option(10, bytes(8)),
    "server cookie": option(10, bytes(24)),
    "short cookie": option(10, b"x"),
    "nsid": option(3),
    "keepalive": option(11),
    "padding": option(12, bytes(400)),
    "error text that is not UTF-8": option(15, b"\0\1\xff"),
    "unknown": option(65_001, b"\xc0\x0c"),
}
RECORDS = {
    "address": record(A, bytes(4), b"\1a\0"),
    "compressed": record(CNAME, pointer(12), b"\3www" + pointer(12)),
    "unknown type": record(65_280, b"anything"),
}
SIGNATURE = record(TSIG, b"\x0bhmac-sha256\0" + bytes(16), b"\3key\0", rdclass=255)


def generated(luck):
    """Return a query with random options and additional records. Most are valid."""
    names = ("wEb.Service.consul", "v2.web.service.dc1.consul", "a.b.instance.consul", "consul")
    name = dns.name.from_text(luck.choice(names)).to_wire()
    if luck.random() < 0.1:  # each zero in the header reads as the root
        name = name[:-1] + pointer(luck.randrange(16))
    additional = luck.choices([*RECORDS.values(), SIGNATURE], k=luck.choice((0, 0, 0, 1, 2)))
    for _ in range(luck.choice((0, 1, 1, 1, 1, 1, 2))):
        options = [*OPTIONS.values(), option(luck.randrange(30), luck.randbytes(luck.randrange(9)))]
        edns = opt(
            *luck.choices(options, k=luck.randrange(4)),
            owner=ROOT if luck.random() < 0.9 else pointer(luck.randrange(40)),
            payload=luck.choice((0, 512, 1_232, 4_096)),
            flags=luck.choice((0, 0, 0x8000, 0x1_0000, 0xFF00_0001)),
        )
        additional.insert(luck.randint(0, len(additional)), edns)
    kind = luck.choice((A, AAAA, SRV, TXT, ANY))
    return query(*additional, name=name, kind=kind, flags=luck.choice((0, 0x0100, 0x0130)))


def mutated(luck):
    """Return a generated query with some bytes changed, cut off or added."""
    packet = bytearray(generated(luck))
    for _ in range(luck.choice((0, 1, 1, 2, 5, 20))):
        packet[luck.randrange(len(packet))] = luck.choice((0, 1, 0xC0, 0xFF, luck.randrange(256)))
    if luck.random() < 0.3:
        del packet[luck.randrange(len(packet) + 1) :]
    if luck.random() < 0.2:
        packet += luck.randbytes(luck.choice((1, 11, 40, QUERY_BYTES_MAX)))
    return bytes(packet)
