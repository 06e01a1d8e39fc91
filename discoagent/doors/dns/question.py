"""The question of a query (RFC 1035, 6891)."""

import struct
from collections.abc import Callable
from functools import cache, lru_cache
from typing import Any, NamedTuple

from dns.exception import DNSException
from dns.opcode import Opcode
from dns.rcode import Rcode
from dns.rdataclass import RdataClass
from dns.rdatatype import RdataType

from discoagent.system.late_reads import guarded

UDP_BYTES = 512  # of an answer to a client without EDNS
EDNS_BYTES = 1_232  # longer ones may arrive in fragments, or not at all (DNS Flag Day 2020)
OPCODE = 0x7800

_HEADER = struct.Struct(">HHHHH")  # without the id
_KIND = struct.Struct(">HH")
_OPT = struct.Struct(">BHHIH")  # its owner is the root
_LABEL_BYTES_MAX, _NAME_BYTES_MAX = 63, 255
_COOKIE = b"\0\12\0\10"  # begins the option with the 8 bytes of a client (RFC 7873)
_DNSSEC_OK = 0x8000


class Question(NamedTuple):
    """A query without its id, or the code of its error."""

    rcode: int = Rcode.NOERROR
    labels: tuple[str, ...] = ()
    """The name in lower case."""
    type: int = RdataType.NONE
    wire: bytes = b""
    """The question with its letters as they were sent, which resolvers compare (`0x20`)."""
    limit: int = UDP_BYTES
    """The bytes of an answer by UDP that the client accepts."""
    opt: bytes = b""
    """The OPT record of the answer; empty for a client without EDNS."""


class _Parts(NamedTuple):
    """The labels and the bytes of a question, and the size and flags of EDNS, if any."""

    labels: list[bytes]
    wire: bytes
    edns: tuple[int, int] | None


MALFORMED = Question(Rcode.FORMERR)


@lru_cache(maxsize=512)
def parse(query: bytes) -> Question:
    """Parse a query without its id. Clients repeat the same few queries, so they are cached.

    Raises StalledReadError if an unusual query needs a parser whose disk is stalled.
    """
    flags, questions, answers, authorities, more = _HEADER.unpack_from(query)
    if flags & OPCODE != Opcode.QUERY:
        return Question(Rcode.NOTIMP)
    if questions != 1 or answers or authorities:
        return MALFORMED
    parts = _usual(query, more) or _any(query)
    if parts is None:
        return MALFORMED
    kind, rdclass = _KIND.unpack(parts.wire[-_KIND.size :])
    rcode = Rcode.NOERROR if rdclass in (RdataClass.IN, RdataClass.ANY) else Rcode.REFUSED
    limit, opt = UDP_BYTES, b""
    if parts.edns is not None:
        offered, flags = parts.edns
        limit = max(offered, UDP_BYTES)
        rcode = Rcode.BADVERS if flags >> 16 & 0xFF else rcode
        upper = (rcode >> 4 << 24) | (flags & _DNSSEC_OK)
        opt = _OPT.pack(0, RdataType.OPT, EDNS_BYTES, upper, 0)
    labels = tuple(it.lower().decode("latin-1") for it in parts.labels)
    return Question(rcode, labels, kind, parts.wire, limit, opt)


def _usual(query: bytes, more: int) -> _Parts | None:
    """Read a query as nearly all clients send it, else return None. dnspython is far slower."""
    labels, at = [], _HEADER.size
    while at < len(query) and 0 < (size := query[at]) <= _LABEL_BYTES_MAX:
        labels.append(query[at + 1 : at + 1 + size])
        at += 1 + size
    end = at + 1 + _KIND.size
    if end > len(query) or query[at] or at - _HEADER.size >= _NAME_BYTES_MAX:
        return None
    wire, rest = query[_HEADER.size : end], query[end:]
    if not more and not rest:
        return _Parts(labels, wire, None)
    if more != 1 or len(rest) < _OPT.size:
        return None
    owner, kind, offered, flags, size = _OPT.unpack_from(rest)
    options = rest[_OPT.size :]
    known = not options or options[:-8] == _COOKIE
    valid = known and (owner, kind, size) == (0, RdataType.OPT, len(options))
    return _Parts(labels, wire, (offered, flags)) if valid else None


def _any(query: bytes) -> _Parts | None:
    """Read any query; None if it is malformed."""
    try:
        message = _whole_parser()(b"\0\0" + query)
    except DNSException:
        return None
    asked = message.question[0]
    wire = (asked.name.to_wire() or b"") + _KIND.pack(asked.rdtype, asked.rdclass)
    edns = (message.payload, message.ednsflags) if message.edns >= 0 else None
    return _Parts(list(asked.name.labels[:-1]), wire, edns)


@cache
def _whole_parser() -> Callable[[bytes], Any]:
    """Load dnspython's parser, which takes megabytes, and looks for other packages on the disk."""

    def load() -> Callable[[bytes], Any]:
        from dns.message import from_wire

        return from_wire

    return guarded("dnspython's parser", load)
