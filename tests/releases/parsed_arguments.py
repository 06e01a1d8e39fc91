"""Prints as JSON how the importable release parses many values of each operation's arguments."""

import json
import sys

from discoagent.agent.local_api.operations import OPERATIONS, parse_call
from discoagent.errors import DiscoError
from discoagent.model.check import Check
from discoagent.model.instance import OWNER_IDENTITY_BYTES

TTL = Check.ttl("1h", id="own").packed()
HTTP = Check.http("http://localhost/health").packed()
VALUES = [
    *(1, 0, -1, 80, 5_000, 65_536, 2**31, 2**53, 2**63, 1.5, None, True, False),
    *("web", "web/1", "", "a b", "zwölf", "line\nbreak", "x" * 200, "x" * 5_000, "10.0.0.1", "::1"),
    *("pass", "debug", "dns", "install", "pause", "watch", "exit:1", "1.2", "port > 1", "port >"),
    *(b"", b"owner", bytes(OWNER_IDENTITY_BYTES)),
    *([], [[]], [None], ["web"], ["web", "1"], ["a b"], ["v1"] * 100, ["10.0.0.1:7800"], [1, 2]),
    *(["static"], ["lease", 60_000], ["lease", 0], ["process", None], ["process", 1]),
    *([["it is slow", "wait"]], [["it is slow", ""]], [TTL], [HTTP, TTL], [TTL, TTL], [{}]),
    *({}, {"zone": "a"}, {"a": [1, None]}, {b"a": "b"}, {"zone": "x" * 100_000}, TTL, HTTP),
    *({"passing": 3, "warning": 1}, {"wan": ["10.0.0.1", 80]}),
]


def plain(value):
    if callable(value):  # that of a filter
        return "a function"
    if hasattr(value, "_asdict"):
        return {name: plain(it) for name, it in value._asdict().items()}
    return [plain(it) for it in value] if isinstance(value, tuple) else repr(value)[:200]


def outcome(operation, arguments):
    try:
        call = parse_call(operation, arguments)
    except DiscoError as error:
        return {"error": type(error).__name__, "field": error.field, "message": error.message}
    return {"call": type(call).__name__, "arguments": plain(call)}


def cases(operation):
    """Yield a name and the arguments of each case. The other required arguments are valid."""
    known = OPERATIONS[operation]
    required = {
        name: next(it for it in VALUES if is_valid(known.arguments[name], it))
        for name in sorted(known.required)
    }
    yield "nothing", {}
    yield "the required ones", required
    yield "an unknown one", required | {"unknown": 1}
    yield "one that has no name", required | {1: 1}
    for name in known.arguments:
        yield f"without {name}", {it: required[it] for it in required if it != name}
        for number, value in enumerate(VALUES):
            yield f"{name}={value!r:.40} ({number})", required | {name: value}


def is_valid(check, value):
    try:
        check(value, "")
    except DiscoError:
        return False
    return True


if __name__ == "__main__":
    found = {f"{it}: {name}": outcome(it, given) for it in OPERATIONS for name, given in cases(it)}
    json.dump(found | {"an unknown operation": outcome("unknown", {})}, sys.stdout)
