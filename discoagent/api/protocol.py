"""The envelopes and limits of the local API between applications and their agent. Pure.

`manual/local-api.md` specifies the protocol and its operations. ZeroMQ reconnects to a restarted
agent silently, and without the watches: a client notices the new connection with a socket monitor,
as that page describes under "Transport".
"""

from collections.abc import Callable, Generator, Mapping, Sequence
from enum import IntEnum
from typing import Any, NamedTuple, Protocol

import msgpack

from discoagent.core.limits import NUMBER_MAX
from discoagent.errors import DiscoError, InvalidRequest, shorten

API_VERSION = 1
EMPTY_VALUES: tuple[object, ...] = (None, [])  # how Go and PHP pack an empty list or map
REQUEST_BYTES_MAX = 256 * 1024
CONNECTIONS_MAX = 4_096
KEPT_BYTES_MAX = 128 * 1024 * 1024  # of unread answers and incomplete requests
STREAMS_MAX = 32  # long answers that one user can receive at a time
LIST_PAGE_ROWS = 1_000  # the client unpacks one page while the agent packs the next
PAGE_BYTES_MAX = 1024 * 1024  # a page of this size is complete
WATCH_CREDIT = 16
WATCH_CREDIT_MAX = 1_024
WATCH_BATCH_EVENTS = 500
WATCH_BATCH_BYTES = 128 * 1024  # complete at this size: a client holds `WATCH_CREDIT` unread ones
WATCH_PENDING_MAX = 100_000  # one process may end with that many metas, all at once
DOOR_TROUBLES_MAX = 32  # in one report
DOOR_TROUBLE_BYTES_MAX = 1_024  # of a text, and of a remedy
LOOKUP_REPORT_ROWS = 500  # in one request

Frames = Generator[bytes | None, None, Sequence[bytes]]
"""The frames of a long answer, produced as the client reads them; the last ones are returned.

An empty frame lets other connections have a turn; None waits until the answer is resumed.
"""


class Streams(Protocol):
    """The function that sends a long answer to a connection."""

    def __call__(
        self, name: bytes, frames: Frames, /, *, light: bool = False
    ) -> Callable[[], None] | None:
        """Return a function that resumes the answer, None if the connection is closed."""


class Status(IntEnum):
    """The status of an answer."""

    DONE = 0
    ERROR = 1
    MORE = 2


class Request(NamedTuple):
    """A request with a valid envelope; its arguments are not validated yet."""

    number: int
    operation: str
    arguments: Mapping[Any, Any]


class Malformed(InvalidRequest):
    """A frame that is not a valid request; `number` is that of the request if it has one."""

    def __init__(self, message: str, field: str, number: int | None = None) -> None:
        super().__init__(message, field=field)
        self.number = number


def read_request(frame: bytes | memoryview) -> Request:
    """Parse the envelope of a request. Raises Malformed."""
    if not frame:
        raise Malformed("request: must be one frame, neither empty nor several", "request")
    try:
        raw = msgpack.unpackb(frame)
    except Exception as error:  # noqa: BLE001 - msgpack raises many types
        raise Malformed(f"request: is not msgpack ({type(error).__name__})", "request") from None
    if type(raw) is not list or len(raw) != 4:
        raise Malformed(
            "request: must be a list of 4, [version, number, operation, arguments]", "request"
        )
    version, number, operation, arguments = raw
    if type(number) is not int or not 0 <= number <= NUMBER_MAX:
        raise Malformed(
            f"number: must be an integer from 0 to 2^53, not {shorten(number)}", "number"
        )
    if version != API_VERSION or type(version) is not int:
        raise Malformed(
            f"version: must be {API_VERSION}, not {shorten(version)}", "version", number
        )
    if type(operation) is not str:
        raise Malformed(f"operation: must be a word, not {shorten(operation)}", "operation", number)
    if type(arguments) is not dict and arguments not in EMPTY_VALUES:
        raise Malformed(f"arguments: must be a map, not {shorten(arguments)}", "arguments", number)
    return Request(number, operation, arguments or {})


# One packer for all answers: creating one for each would cost more than the packing.
_pack = msgpack.Packer().pack
_header = msgpack.Packer(autoreset=False)


def done(number: int, body: Any) -> bytes:
    """Pack the last answer to a request."""
    packed: bytes = _pack((number, Status.DONE, body))
    return packed


def more(number: int, body: Any) -> bytes:
    """Pack a part of a result."""
    packed: bytes = _pack((number, Status.MORE, body))
    return packed


def failed(number: int | None, error: DiscoError) -> bytes:
    """Pack an error as the last answer to a request."""
    packed: bytes = _pack((number, Status.ERROR, error.to_json()))
    return packed


def packed(value: Any) -> bytes:
    """Pack an event once for all watches that receive it."""
    raw: bytes = _pack(value)
    return raw


def batch(number: int, parts: Sequence[bytes]) -> bytes:
    """Combine packed events into one MORE answer, `[number, 2, [event...]]`."""
    _header.pack_array_header(3)
    _header.pack(number)
    _header.pack(Status.MORE)
    _header.pack_array_header(len(parts))
    head: bytes = _header.bytes()
    _header.reset()
    return head + b"".join(parts)
