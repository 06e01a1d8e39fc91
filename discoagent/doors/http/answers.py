"""The parts of requests and answers that all routes share: query, JSON, errors."""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any, Self, TypeVar

from aiohttp import web

from discoagent.doors.follower import Follower
from discoagent.errors import DiscoError, InvalidRequest, shorten
from discoagent.model.instance import Event, Instance, packed_row

JSON_TYPE = "application/json"
STATUS = {1: 404, 2: 400, 3: 503, 4: 403, 5: 503, 6: 409, 7: 500, 124: 504}
"""The HTTP status of an error by its `code`."""
NO = frozenset({"0", "f", "false", "no", "off"})
TURN_SECONDS = 0.002  # of work on one answer, before other tasks get their turn

T = TypeVar("T")

_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


def dump(value: object) -> bytes:
    """Return a value as JSON."""
    return _encode(value).encode(errors="replace")


def answer(value: object) -> web.Response:
    """Return a response with a value as JSON, with each element of a list on a line of its own."""
    if isinstance(value, list):
        return raw_answer(array(map(dump, value)))
    return raw_answer(dump(value) + b"\n")


def raw_answer(body: bytes) -> web.Response:
    """Return a response with JSON text."""
    return web.Response(body=body, content_type=JSON_TYPE)


def array(elements: Iterable[bytes]) -> bytes:
    """Return a JSON array with an element on each line, so that `grep` works."""
    body = b",\n".join(elements)
    return b"[\n%b\n]\n" % body if body else b"[]\n"


def failure(error: DiscoError) -> web.Response:
    """Return the response for an error."""
    response = raw_answer(dump({"error": error.to_json()}) + b"\n")
    response.set_status(STATUS.get(error.code, 500))
    if response.status == 503:
        response.headers["Retry-After"] = "1"
    return response


class Query:
    """The query of a request."""

    def __init__(self, request: web.BaseRequest) -> None:
        self._path, self._values = request.path, request.query

    def only(self, *known: str) -> Self:
        """Return this query if the route knows all its parameters, else raise InvalidRequest."""
        unknown = next((name for name in self._values if name not in known), None)
        if unknown is not None:
            takes = f"it takes {', '.join(known)}" if known else "it takes none"
            raise InvalidRequest(
                f"{shorten(unknown)}: unknown query parameter of {self._path}; {takes}",
                field="query",
            )
        return self

    def all(self, name: str) -> list[str]:
        """Return each value of a parameter."""
        return self._values.getall(name, [])

    def one(self, name: str) -> str | None:
        """Return the value of a parameter, or None. Raises InvalidRequest if it has several."""
        values = self.all(name)
        if len(values) > 1:
            raise InvalidRequest(f"{name}: must be given once, not {len(values)} times", field=name)
        return values[0] if values else None

    def flag(self, name: str) -> bool:
        """Return whether a parameter is given, also without a value, and is not `false`."""
        return any(value.strip().lower() not in NO for value in self.all(name))


async def in_turns(items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, and let other tasks run whenever the work on them has taken a while."""
    end = time.perf_counter() + TURN_SECONDS
    for item in items:
        yield item
        if time.perf_counter() > end:
            await asyncio.sleep(0)
            end = time.perf_counter() + TURN_SECONDS


class InstanceTexts:
    """A cache of the JSON of instances. It holds their packed rows, which the follower has too."""

    def __init__(
        self,
        follower: Follower,
        make: Callable[[Instance], Any],
        encode: Callable[[Any], bytes] = dump,
    ) -> None:
        """`make` returns the value to encode for an instance. An empty text is left out."""
        self._make, self._encode = make, encode
        self._texts: dict[tuple[str, str, str], tuple[object, bytes]] = {}
        follower.subscribe(self._forget)

    async def array(self, instances: Iterable[Instance], before: Iterable[bytes] = ()) -> bytes:
        """Return the instances as a JSON array; thousands do not block the event loop.

        `before`: the JSON of other elements, which come first.
        """
        texts = [text async for it in in_turns(instances) if (text := self._text(it))]
        return array([*before, *texts])

    def clear(self) -> None:
        """Empty the cache, because other data that `make` uses has changed."""
        self._texts.clear()

    def _text(self, instance: Instance) -> bytes:
        key, row = (instance.service, instance.id, instance.node), packed_row(instance)
        held = self._texts.get(key)
        if held is None or held[0] != row:
            held = self._texts[key] = row, self._encode(self._make(instance))
        return held[1]

    def _forget(self, event: Event) -> None:
        if event.before is not None:
            it = event.before
            self._texts.pop((it.service, it.id, it.node), None)
