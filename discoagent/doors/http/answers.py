"""The parts of requests and answers that all routes share: query, JSON, errors, limits.

The number of connections is limited, and so is the memory of unread answers.
Otherwise clients could use up all files that the door may open, so that it could not reach a
restarted agent, or all memory, by not reading long answers. At a limit the door closes the oldest
connection that is idle, or whose answer is unread.
"""

import asyncio
import json
import socket
import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Self

from aiohttp import web

from discoagent.doors.follower import Follower
from discoagent.errors import DiscoError, InvalidRequest, shorten
from discoagent.model.instance import Event, Instance

JSON_TYPE = "application/json"
STATUS = {1: 404, 2: 400, 3: 503, 4: 403, 5: 503, 6: 409, 7: 500, 124: 504}
"""The HTTP status of an error by its `code`."""
NO = frozenset({"0", "false", "no"})
MADE_AT_ONCE = 200  # texts that are encoded before other tasks get their turn


LONG_BYTES = 64 * 1024  # of an answer that counts as unread until it is sent
UNREAD_BYTES_MAX = 64 * 1024 * 1024  # of all unread answers


def dump(value: object) -> bytes:
    """Return a value as JSON."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode(errors="replace")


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


async def body_of(request: web.Request) -> dict[str, Any]:
    """Return the JSON object that a request has as its body. Raises InvalidRequest."""
    try:
        value = json.loads(await request.read())
    except (ValueError, RecursionError, web.RequestPayloadError):
        value = None
    if not isinstance(value, dict):
        raise InvalidRequest("body: must be a JSON object", field="body")
    return value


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
        return any(value.lower() not in NO for value in self.all(name))


class InstanceTexts:
    """A cache of the JSON of instances."""

    def __init__(self, follower: Follower, make: Callable[[Instance], Any]) -> None:
        """`make` returns the value to encode for an instance."""
        self._make = make
        self._texts: dict[tuple[str, str, str], tuple[Instance, bytes]] = {}
        follower.subscribe(self._forget)

    async def array(self, instances: Iterable[Instance], before: Iterable[bytes] = ()) -> bytes:
        """Return the instances as a JSON array; thousands do not block the event loop.

        `before`: the JSON of other elements, which come first.
        """
        texts, made = list(before), 0
        for instance in instances:
            text = self._known(instance)
            if text is None:
                made += 1
                if made % MADE_AT_ONCE == 0:
                    await asyncio.sleep(0)
                text = self._made(instance)
            texts.append(text)
        return array(texts)

    def clear(self) -> None:
        """Empty the cache, because other data that `make` uses has changed."""
        self._texts.clear()

    def _known(self, instance: Instance) -> bytes | None:
        held = self._texts.get((instance.service, instance.id, instance.node))
        return held[1] if held is not None and held[0] is instance else None

    def _made(self, instance: Instance) -> bytes:
        text = dump(self._make(instance))
        self._texts[instance.service, instance.id, instance.node] = instance, text
        return text

    def _forget(self, event: Event) -> None:
        if event.before is not None:
            it = event.before
            self._texts.pop((it.service, it.id, it.node), None)


class Connections:
    """All connections of the door."""

    def __init__(self, most: int) -> None:
        """`most`: the number of connections that may be open."""
        self._most = most
        self._busy: set[asyncio.Transport] = set()
        self._unread: dict[asyncio.Transport, int] = {}

    def accepting(self, server: web.Server) -> Callable[[], asyncio.BaseProtocol]:
        """Return the function that makes the protocol of each new connection of a server."""

        def accept() -> asyncio.BaseProtocol:
            present = server.connections
            if len(present) >= self._most:
                for transport in (it.transport for it in present):
                    if transport and transport not in self._busy and not transport.is_closing():
                        transport.abort()
                        break
                else:
                    return _Refused()
            return server()

        return accept

    @contextmanager
    def answering(self, request: web.Request) -> Iterator[None]:
        """Count a connection as busy during the block, so that it stays open."""
        transport = request.transport
        if transport is None:
            yield
            return
        self._busy.add(transport)
        try:
            yield
        finally:
            self._busy.discard(transport)

    async def send(self, request: web.Request, response: web.StreamResponse) -> web.StreamResponse:
        """Send a long answer in parts, so that it is in memory only once; return the response."""
        body = response.body if isinstance(response, web.Response) else None
        transport = request.transport
        long = isinstance(body, bytes) and len(body) > LONG_BYTES and request.method != "HEAD"
        if not long or transport is None:
            return response
        assert isinstance(body, bytes)
        sent = web.StreamResponse(status=response.status, headers=response.headers)
        sent.content_length = len(body)
        self._unread[transport] = len(body)
        while sum(self._unread.values()) > UNREAD_BYTES_MAX and len(self._unread) > 1:
            oldest = next(iter(self._unread))
            del self._unread[oldest]
            reset(oldest)
        try:
            with suppress(ConnectionError):
                await sent.prepare(request)
                for place in range(0, len(body), LONG_BYTES):
                    await sent.write(body[place : place + LONG_BYTES])
                await sent.write_eof()
        finally:
            self._unread.pop(transport, None)
        return sent


class _Refused(asyncio.Protocol):
    """A connection that is closed immediately."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Close it."""
        transport.close()


def reset(transport: asyncio.Transport) -> None:
    """Reset the connection of a client that does not read; the kernel drops the unread data."""
    with suppress(OSError):  # it is closed already
        transport.get_extra_info("socket").setsockopt(
            socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
        )
    transport.abort()
