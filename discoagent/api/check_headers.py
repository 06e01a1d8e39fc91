"""The validation of the headers, the method and the body of an `http` check. Pure.

They may be secrets, so no message has a value, or a name that is not valid.
"""

import re
from typing import NoReturn

from discoagent.errors import InvalidRequest
from discoagent.model.check import CHECK_HEADER, Header, header_of

HEADERS_MAX = 32  # of one check
# With these a user could frame a second request, or hide from a door that this one is a check.
RESERVED = frozenset(
    {"connection", "content-length", "transfer-encoding", "upgrade", CHECK_HEADER.lower()}
)

_is_name = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]{1,128}").fullmatch
_is_method = re.compile(r"[A-Za-z][A-Za-z_-]{0,31}").fullmatch
_host = re.compile(r"(?:[A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\])(?::([0-9]{1,5}))?").fullmatch


def read(value: object, field: str) -> Header:
    """Validate a map of headers, or a list of pairs. Raises InvalidRequest."""
    pairs = header_of(value, field)
    if len(pairs) > HEADERS_MAX:
        _refuse(field, f"at most {HEADERS_MAX} headers, not {len(pairs)}")
    seen = set()
    for name, text in pairs:
        if not _is_name(name):
            _refuse(field, "a name must be one word of ASCII without a colon, such as X-Api-Key")
        folded = name.lower()
        if folded in RESERVED:
            _refuse(field, f"{name} cannot be set, because the agent decides on it")
        if folded == "host" and folded in seen:
            _refuse(field, f"{name} is given twice")
        seen.add(folded)
        if not text.isprintable():
            _refuse(field, f"the value of {name} has a line break or another control character")
        if folded == "host" and not _is_host(text):
            _refuse(field, f"{name} must be HOST or HOST:PORT, such as shop.example")
    return pairs


def method(value: object, field: str) -> str:
    """Validate a method, and return it in capitals. Raises InvalidRequest."""
    # After CONNECT a server would pass on the body, as a request without our mark.
    if type(value) is not str or not _is_method(value) or value.upper() == "CONNECT":
        raise InvalidRequest(
            f"{field}: method must be one word such as POST or HEAD, and not CONNECT", field=field
        )
    return value.upper()


def body(value: object, field: str) -> str:
    """Validate a body. Raises InvalidRequest."""
    if type(value) is not str or value.encode(errors="replace").decode() != value:
        raise InvalidRequest(f"{field}: body must be a text in UTF-8", field=field)
    return value


def _is_host(text: str) -> bool:
    found = _host(text)
    return found is not None and int(found[1] or 0) < 2**16


def _refuse(field: str, why: str) -> NoReturn:
    raise InvalidRequest(f"{field}: header: {why}", field=field)
