"""The backslash escapes of Go's strings, which Consul's filters and HCL both have."""

import re

from discoagent.errors import shorten

_ESCAPE = re.compile(
    rb"\\(?:x[0-9A-Fa-f]{2}|[0-3][0-7]{2}|u[0-9A-Fa-f]{4}|U[0-9A-Fa-f]{8}|.[\x80-\xbf]*|\Z)",
    re.DOTALL,
)
_LETTERS = dict(zip(b'abfnrtv\\"', b'\a\b\f\n\r\t\v\\"', strict=True))


def unescaped(body: str) -> str:
    """Return the text that stands between double quotes. Raises ValueError with the cause."""
    if "\\" not in body:
        return body
    try:
        return _ESCAPE.sub(_bytes_of, body.encode()).decode()  # \x and octal escapes are bytes
    except UnicodeError:
        raise ValueError("the escapes of this string are not UTF-8") from None


def _bytes_of(match: re.Match[bytes]) -> bytes:
    escape = match[0]
    digits = escape[2:]
    if len(escape) == 2 and escape[1] in _LETTERS:
        return bytes([_LETTERS[escape[1]]])
    if escape[1:2] == b"x" and len(escape) == 4:
        return bytes([int(digits, 16)])
    if escape[1:].isdigit() and len(escape) == 4:
        return bytes([int(escape[1:], 8)])
    if escape[1:2] in b"uU" and len(escape) >= 6 and int(digits, 16) <= 0x10FFFF:
        return chr(int(digits, 16)).encode()
    after = shorten(escape[1:].decode())
    raise ValueError(f"a backslash before {after} is no escape; write \\\\ for a backslash")
