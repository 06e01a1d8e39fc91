"""Finds the values at the bounds of each argument of the local API, by asking its validation.

A shape makes a value of a given size. Addresses and checks name only this process's loopback.
"""

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any

from discoagent.agent.local_api.operations import OPERATIONS
from discoagent.errors import InvalidRequest
from tests.agent.harness import own_loopback

NUMBER_MAX = 2**64 - 1  # of msgpack
LENGTH_MAX = 20_000  # beyond each limit of a text or a list
SMALL = (0, 1, 10, 100)  # among these is the lowest size of each argument
WORDS = (
    *(None, True, False, b"8 bytes!", own_loopback(), "west", "pass", "fail", "info", "instances"),
    *("watch", "listen", "http", "install", "remove", "pause", "resume", "weight", "end-turn"),
    "g1",
    *("exit:255", f"exit:SIG{'X' * 16}", 'service == "web"', ["static"], [["text", "remedy"]]),
)

type Shape = Callable[[int], Any]


def text(size: int) -> str:
    return "X" * size


def wide(size: int) -> str:
    """Its characters have two bytes in UTF-8, and three in lower case."""
    return "İ" * size


def host_name(size: int) -> str:
    return f"{'.'.join([text(62)] * 5)[:size]}x.invalid"


def nested(size: int) -> dict[str, Any]:
    value: dict[str, Any] = {}
    for _ in range(min(size, 200)):
        value = {"k": value}
    return value


def names(size: int) -> list[str]:
    return [f"n{it}" for it in range(size)]


def ttl(**fields: Any) -> dict[str, Any]:
    return {"kind": "ttl", "id": "c", "interval_ms": 600_000, **fields}


def http(**fields: Any) -> dict[str, Any]:
    return ttl(kind="http", target=f"http://{own_loopback()}:1/") | fields


OF_CHECK_NUMBERS: list[Shape] = [
    lambda n, key=key: http(**{key: n})
    for key in ("interval_ms", "timeout_ms", "rise", "fall", "deregister_after_ms")
]
OF_CHECK_TEXTS: list[Shape] = [
    *(lambda n, key=key: http(**{key: wide(n)}) for key in ("id", "name", "notes", "match")),
    lambda n: http(target=f"http://{own_loopback()}:1/{text(n)}"),
    lambda n: ttl(kind="exec", command=["true", text(n)]),
]
NUMERIC: list[Shape] = [
    lambda n: n,
    lambda n: [n, n],
    lambda n: f"{n}.{n}",
    lambda n: ["lease", n],
    lambda n: {"k": n},
    lambda n: {"passing": n, "warning": n},
    lambda n: {"k": [own_loopback(), n]},
    lambda n: [["web", n, n, n]],
    *OF_CHECK_NUMBERS,
    *(lambda n, it=it: [it(n)] for it in OF_CHECK_NUMBERS),
]
SIZED: list[Shape] = [
    text,
    wide,
    host_name,
    names,
    nested,
    lambda n: [text(n)],
    lambda n: [wide(n)],
    lambda n: {text(n): "v"},
    lambda n: {"k": wide(n)},
    lambda n: {"k": [1e300] * n},
    lambda n: dict.fromkeys(names(n), "v"),
    lambda n: {"k": [host_name(n), 1]},
    lambda n: {it: [own_loopback(), 1] for it in names(n)},
    lambda n: [ttl(id=it) for it in names(n)],
    *OF_CHECK_TEXTS,
    *(lambda n, it=it: [it(n)] for it in OF_CHECK_TEXTS),
]


def largest(accepts: Callable[[int], bool], low: int, high: int) -> int:
    """Return the largest size up to `high` that is accepted; `low` is."""
    while low < high:
        middle = (low + high + 1) // 2
        low, high = (middle, high) if accepts(middle) else (low, middle - 1)
    return low


def is_valid(operation: str, argument: str, value: Any) -> bool:
    try:
        OPERATIONS[operation].arguments[argument](value, argument)
    except InvalidRequest:
        return False
    return True


@cache
def ranges(operation: str, argument: str) -> list[tuple[Shape, int, int]]:
    """Return the shapes that an argument takes, each with its lowest and highest size."""
    found = []
    for shape in (*NUMERIC, *SIZED):

        def accepts(size: int, shape: Shape = shape) -> bool:
            return is_valid(operation, argument, shape(size))

        if (low := next(filter(accepts, SMALL), None)) is not None:
            high = largest(accepts, low, NUMBER_MAX if shape in NUMERIC else LENGTH_MAX)
            found += [(shape, low, high)] * (high > 0)
    return found


def extremes(operation: str, argument: str) -> Iterator[Any]:
    """Yield the valid words of an argument, and each shape at both ends of its range."""
    is_free_text = is_valid(operation, argument, wide(1))
    words = (it for it in WORDS if not (is_free_text and isinstance(it, str)))
    yield from (it for it in words if is_valid(operation, argument, it))
    for shape, low, high in ranges(operation, argument):
        yield from (shape(low), shape(high))
