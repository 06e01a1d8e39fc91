"""The JSON body of a request: its limits, and errors that name line and column."""

import json
import re
import zlib
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Any

from aiohttp import web

from discoagent.consul.fields import folded
from discoagent.errors import InvalidRequest, shorten

BODY_BYTES_MAX = 256 * 1024
DEPTH_MAX = 100
DIGITS_MAX = 100
PLACES_SHOWN = 3

# The closing quote is optional, so that a text without one is scanned only once.
_tokens = re.compile(
    r'(?P<text>"(?:[^"\\]++|\\.)*"?)(?P<colon>\s*+:)?|[][{}]|[0-9]++', re.DOTALL
).finditer
_NESTING = {"{": 1, "[": 1, "}": -1, "]": -1}


async def body_of(request: web.Request) -> "RequestBody":
    """Return a request's body. Raises InvalidRequest, or aiohttp's 413 if it is too large."""
    coding = request.headers.get("Content-Encoding", "").lower()
    try:
        raw = await request.read()
        return RequestBody(_unpacked(raw) if raw and coding in {"gzip", "deflate"} else raw)
    except (web.RequestPayloadError, zlib.error):
        raise _invalid("does not fit its Content-Encoding or Transfer-Encoding") from None


def _unpacked(raw: bytes) -> bytes:
    """Return a body without its compression. Raises zlib.error, or aiohttp's 413.

    Earlier versions of aiohttp would unpack it without a limit, and before any check of a token.
    """
    # Some clients send `deflate` without zlib's header, which begins with the method.
    has_header = raw.startswith(b"\x1f\x8b") or raw[0] & 0xF == zlib.DEFLATED
    unpacker = zlib.decompressobj(32 + zlib.MAX_WBITS if has_header else -zlib.MAX_WBITS)
    body = unpacker.decompress(raw, BODY_BYTES_MAX + 1)
    if len(body) > BODY_BYTES_MAX:
        raise web.HTTPRequestEntityTooLarge(BODY_BYTES_MAX, len(body))
    return body


class RequestBody:
    """A JSON object in UTF-8, UTF-16 or UTF-32, with or without a byte order mark."""

    def __init__(self, raw: bytes) -> None:
        """Raises InvalidRequest if it is anything else."""
        self._text = _decoded(raw)
        if not self._text.strip():
            raise _invalid("must be a JSON object, but is empty")
        _check_limits(self._text)
        try:
            value = json.loads(self._text)
        except json.JSONDecodeError as error:
            place = _place(self._text, error.pos)
            raise _invalid(f"invalid JSON at {place}: {_cause(error)}") from None
        if not isinstance(value, dict):
            raise _invalid(f"must be a JSON object, not {shorten(value)}")
        self.value: dict[str, Any] = value

    def fields(self) -> dict[str, Any]:
        """Return the object with `folded` keys. As in Go, the last one of a kind counts."""
        return {folded(key): each for key, each in self.value.items()}

    def only(self, known: Collection[str]) -> dict[str, Any]:
        """Return the fields by these names. Raises InvalidRequest for another or a repeated key."""
        names, seen = {folded(name): name for name in known}, set()
        for key in self.value:
            if folded(key) not in names:
                problem = f"unknown field; it takes {', '.join(known)}"
            elif folded(key) in seen:
                problem = "is given twice"
            else:
                seen.add(folded(key))
                continue
            raise InvalidRequest(f"{shorten(key)}: {problem}{self._where(key)}", field="body")
        return {names[key]: each for key, each in self.fields().items()}

    @contextmanager
    def locating(self) -> Iterator[None]:
        """Add to an InvalidRequest of the block where the body has its field."""
        try:
            yield
        except InvalidRequest as error:
            where = self._where(error.field) if error.field else ""
            raise InvalidRequest(
                error.message + where, kind=error.kind, field=error.field
            ) from None

    def _where(self, field: str) -> str:
        """Return the places of the keys for a field, as the end of a message."""
        wanted = _stem(field)
        matching = (at for key, at in self._keys() if _stem(key) == wanted)
        found = list(islice(matching, PLACES_SHOWN + 1))
        places = [_place(self._text, at) for at in found[:PLACES_SHOWN]]
        more = ["later"] if len(found) > PLACES_SHOWN else []
        return f" (at {' or '.join(places + more)})" if places else ""

    def _keys(self) -> Iterator[tuple[str, int]]:
        """Yield each key and its offset, except the user's own: those in a meta or a payload."""
        is_users = False
        for token, depth in _nested(self._text):
            if token["colon"]:
                key = json.loads(token["text"])
                if depth == 1:
                    is_users = folded(key) in {"meta", "payload"}
                if depth == 1 or not is_users:
                    yield key, token.start()


def _stem(name: str) -> str:
    """Return what a key has in common with the agent's name for it, such as `check`."""
    return "ttl" if name == "lifetime" else folded(name).removesuffix("s")


def _decoded(raw: bytes) -> str:
    encoding = json.detect_encoding(raw)
    try:
        return raw.decode(encoding, "surrogatepass")
    except UnicodeDecodeError as error:
        before = error.object[: error.start].decode(encoding, "replace")
        byte, name = error.object[error.start], encoding.upper().removesuffix("-SIG")
        raise _invalid(
            f"invalid JSON at {_place(before, len(before))}: byte 0x{byte:02x} is not {name}"
        ) from None


def _nested(text: str) -> Iterator[tuple[re.Match[str], int]]:
    """Yield the texts, digits and brackets, each with the depth after it."""
    depth = 0
    for token in _tokens(text):
        depth += _NESTING.get(token[0], 0)
        yield token, depth


def _check_limits(text: str) -> None:
    for token, depth in _nested(text):
        if depth > DEPTH_MAX:
            problem = f"is nested deeper than {DEPTH_MAX} levels"
        elif not token["text"] and len(token[0]) > DIGITS_MAX:
            problem = f"has a number of more than {DIGITS_MAX} digits"
        else:
            continue
        raise _invalid(f"{problem} at {_place(text, token.start())}")


def _cause(error: json.JSONDecodeError) -> str:
    before, rest = error.doc[: error.pos].rstrip(), error.doc[error.pos :]
    if before.endswith(",") and rest.startswith(("}", "]")):
        return f"trailing comma before {rest[0]!r}"
    cause = error.msg.removesuffix(" at").removesuffix(" starting")
    found = shorten(rest.partition("\n")[0] or "\n") if rest else "the end of the body"
    return f"{cause[0].lower()}{cause[1:]}, found {found}"


def _place(text: str, offset: int) -> str:
    line, column = text.count("\n", 0, offset) + 1, offset - text.rfind("\n", 0, offset)
    return f"line {line}, column {column}"


def _invalid(problem: str) -> InvalidRequest:
    return InvalidRequest(f"body: {problem}", field="body")
