"""Packs the messages that Socket.IO's servers exchange, and checks those that arrive. Pure.

A message is the JSON object that python-socketio makes. That library trusts its shape, but here
any user whom the policy admits may have sent it.
"""

from base64 import b64decode, b64encode
from collections.abc import Callable
from functools import lru_cache
from typing import Any

from discoagent.adapters.messaging.pieces import MESSAGE_BYTES_MAX

Fields = dict[str, Any]


def _is_text(value: object) -> bool:
    return isinstance(value, str)


def _is_list(value: object) -> bool:
    return isinstance(value, list)


def _is_name(value: object) -> bool:
    """Applications also name rooms and events by numbers."""
    return isinstance(value, str | int | float)


def _is_audience(value: object) -> bool:
    if isinstance(value, list):
        return bool(value) and all(map(_is_name, value))
    return value is None or _is_name(value)


def _is_ack_id(value: object) -> bool:
    """Under the id 0 the library keeps its counter, which an answer would remove."""
    return type(value) is int and value > 0


def _is_ack_request(value: object) -> bool:
    return value is None or (isinstance(value, list) and len(value) == 3)


_OF_ALL = {"host_id": _is_text, "namespace": _is_text}
_RULES: dict[str, dict[str, Callable[[object], bool]]] = {
    "emit": {
        "event": _is_name,
        "data": _is_list,
        "room": _is_audience,
        "callback": _is_ack_request,
    },
    "callback": {"sid": _is_name, "id": _is_ack_id, "args": _is_list},
    "disconnect": {"sid": _is_text},
    "enter_room": {"sid": _is_text, "room": _is_name},
    "leave_room": {"sid": _is_text, "room": _is_name},
    "close_room": {"room": _is_name},
}
_ARGUMENTS = {"emit": "data", "callback": "args"}  # the field that may have bytes


def pack(message: Fields, json: Any, packet: Any) -> bytes:
    """Return a message as bytes. Raises TypeError, and ValueError if it is too large.

    `packet` is the library's class `Packet`, which takes bytes out of data and puts them back.
    """
    if message["method"] == "callback":  # the library encodes the bytes of events only
        arguments, attachments = packet.deconstruct_binary(list(message["args"]))
        if attachments:
            texts = [b64encode(it).decode("ascii") for it in attachments]
            message = {**message, "binary": True, "args": [arguments, *texts]}
    text: str | bytes = json.dumps(message, **_compact_options(json.dumps))
    data = text.encode() if isinstance(text, str) else text
    if len(data) > MESSAGE_BYTES_MAX:
        limit = f"the limit is {MESSAGE_BYTES_MAX:,}"
        raise ValueError(f"the message has {len(data):,} bytes as JSON, and {limit}")
    return data


@lru_cache(maxsize=16)
def _compact_options(dumps: Callable[..., object]) -> dict[str, Any]:
    """Return the options for JSON without spaces; none for a module such as orjson."""
    options = {"separators": (",", ":")}
    try:
        dumps({}, **options)
    except TypeError:
        return {}
    return options


def unpack(data: bytes, json: Any, packet: Any) -> Fields:
    """Return a message, with its bytes in place. Raises ValueError, which does not quote it."""
    try:
        message = json.loads(data.decode())
    except Exception as error:  # an application's module may raise anything
        raise ValueError("it is not JSON") from error
    method = message.get("method") if isinstance(message, dict) else None
    if not isinstance(method, str) or method not in _RULES:
        raise ValueError("it has no known method")
    for name, fits in (_OF_ALL | _RULES[method]).items():
        if not fits(message.get(name)):
            raise ValueError(f"its `{name}` is missing or wrong")
    if message.pop("binary", False) and method in _ARGUMENTS:
        message[_ARGUMENTS[method]] = _with_bytes(message[_ARGUMENTS[method]], packet)
    return dict(message)


def _with_bytes(parts: list[Any], packet: Any) -> list[Any]:
    try:
        attachments = [b64decode(it, validate=True) for it in parts[1:]]
        arguments = packet.reconstruct_binary(parts[0], attachments)
    except (LookupError, RecursionError, TypeError, ValueError) as error:
        raise ValueError("its attachments do not fit") from error
    if not isinstance(arguments, list):
        raise ValueError("its arguments are no list")  # noqa: TRY004 - the sender's fault
    return arguments
