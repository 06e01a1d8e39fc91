"""Protobuf's wire format, as far as the door needs it. Pure."""

from collections.abc import Iterator
from functools import lru_cache

_VARINT, _DELIMITED = 0, 2
_FIXED_BYTES = {1: 8, 5: 4}  # by wire type
_VARINT_BYTES_MAX = 10


class DecodeError(ValueError):
    """The bytes are not a Protobuf message."""


def integer(field: int, value: int) -> bytes:
    """Encode a field with an unsigned number, an enum or a boolean."""
    return _varint(field << 3 | _VARINT) + _varint(value)


def message(field: int, *fields: bytes) -> bytes:
    """Encode a field with a nested message, from that message's encoded fields."""
    size = sum(map(len, fields))
    return b"".join((_varint(field << 3 | _DELIMITED), _varint(size), *fields))


def string(field: int, value: str) -> bytes:
    """Encode a field with a string."""
    return message(field, value.encode())


def wrapped(field: int, value: int) -> bytes:
    """Encode a field with a `UInt32Value`, a `BoolValue`, or a `Duration` in whole seconds."""
    return message(field, integer(1, value))


def typed(field: int, type_url: str, *fields: bytes) -> bytes:
    """Encode a field with an `Any`."""
    return message(field, string(1, type_url), message(2, *fields))


def read_fields(data: bytes) -> Iterator[tuple[int, bytes | None]]:
    """Yield the number of each field, with its bytes if it is a string or a message.

    Raises DecodeError.
    """
    position = 0
    while position < len(data):
        tag, position = _read_varint(data, position)
        field, wire_type, value = tag >> 3, tag & 7, None
        if wire_type == _DELIMITED:
            size, start = _read_varint(data, position)
            position = start + size
            value = data[start:position]
        elif wire_type == _VARINT:
            _, position = _read_varint(data, position)
        elif wire_type in _FIXED_BYTES:
            position += _FIXED_BYTES[wire_type]
        else:
            raise DecodeError("a field has an unknown wire type")
        if position > len(data):
            raise DecodeError("a field is cut off")
        if not field:
            raise DecodeError("a field has the number 0")
        yield field, value


@lru_cache(maxsize=4_096)  # nearly all are the numbers of fields, and small sizes
def _varint(value: int) -> bytes:
    if value < 0x80:
        return value.to_bytes()
    return (value & 0x7F | 0x80).to_bytes() + _varint(value >> 7)


def _read_varint(data: bytes, position: int) -> tuple[int, int]:
    """Return a number, and the position after it."""
    value = 0
    for index, byte in enumerate(data[position : position + _VARINT_BYTES_MAX]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, position + index + 1
    raise DecodeError("a number is cut off or too long")
