"""Health checks as users write them, and their validation: the keys of each kind, the limits. Pure.

There are three notations: the text of `--check`, tables in service files, and the maps of the local
API, which alone are validated as a whole.
"""

import re
import shlex
from collections.abc import Mapping
from typing import Any

from discoagent.api import rules
from discoagent.api.rules import refuse
from discoagent.core.names import has_control
from discoagent.errors import InvalidRequest, shorten
from discoagent.model.check import TTL_FALL, WORDS, Check

KINDS = ("http", "tcp", "exec", "ttl")
CHECKS_MAX = 8  # of one instance
INTERVAL_MS_MIN, INTERVAL_MS_MAX = 100, 24 * 3600 * 1000
TIMEOUT_MS_MIN, TIMEOUT_MS_MAX = 10, 300 * 1000
COUNT_MAX = 100
TARGET_BYTES_MAX = 2_048
WORDS_MAX = 64
MATCH_BYTES_MAX = 256
NOTE_MAX = 4_096

_stray = re.compile(r".*,([a-z]{3,}|tls_[a-z_]+)=[^,/&]*", re.DOTALL).fullmatch
_is_url = re.compile(r"https?://[^/\s@?#]+([/?]\S*)?").fullmatch
_is_own_url = re.compile(r"https?:/(?!/)\S*").fullmatch
_report = rules.one_of(WORDS)


def read(value: object, field: str) -> tuple[Check, ...]:
    """Validate a list of maps. Raises InvalidRequest."""
    if not isinstance(value, list | tuple):
        refuse(field, "a list of maps", value)
    if len(value) > CHECKS_MAX:
        raise InvalidRequest(f"{field}: at most {CHECKS_MAX}, not {len(value)}", field=field)
    checks = tuple(read_one(each, field) for each in value)
    if sum(each.kind == "ttl" for each in checks) > 1:
        raise InvalidRequest(
            f"{field}: at most one ttl check, because `discoctl ttl` cannot choose between several",
            field=field,
        )
    return checks


def word(value: object, field: str) -> str:
    """Validate a report for a `ttl` check, pass, warn or fail; return the state."""
    return WORDS[_report(value, field)]


def note(value: object, field: str) -> str:
    """Validate a note. It is shortened when it is shown."""
    if type(value) is not str or len(value) > NOTE_MAX:
        refuse(field, f"a text of at most {NOTE_MAX} characters", value)
    return value


def read_one(value: object, field: str) -> Check:
    """Validate one map. Raises InvalidRequest, which names the limit."""
    if not isinstance(value, Mapping) or value.get("kind") not in KINDS:
        refuse(field, f"a map with a kind of {', '.join(KINDS)}", value)
    kind = value["kind"]
    unknown = [name for name in value if name not in _KEYS[kind]]
    if unknown:
        raise InvalidRequest(
            f"{field}: {kind} has no key {shorten(unknown[0])}; its keys are "
            f"{', '.join(sorted(_KEYS[kind] - {'kind'}))}",
            field=field,
        )
    numbers = {
        name: count(value[name], field, name, low, high)
        for name, (low, high) in _NUMBERS.items()
        if name in value
    }
    if kind == "ttl":
        numbers["fall"] = TTL_FALL
    return Check(
        kind,
        target=_TARGETS[kind](value.get("target"), field),
        command=_command(value.get("command"), field) if kind == "exec" else (),
        match=_match(value.get("match"), field),
        tls_server_name=_server_name(value.get("tls_server_name"), field),
        tls_skip_verify=_skip_verify(value.get("tls_skip_verify", False), field),
        **numbers,
    )


_TIMED = frozenset({"kind", "interval_ms", "timeout_ms", "rise", "fall"})
_KEYS: Mapping[str, frozenset[str]] = {
    "http": _TIMED | {"target", "match", "tls_server_name", "tls_skip_verify"},
    "tcp": _TIMED | {"target"},
    "exec": _TIMED | {"command"},
    "ttl": frozenset({"kind", "interval_ms"}),
}
_NUMBERS = {
    "interval_ms": (INTERVAL_MS_MIN, INTERVAL_MS_MAX),
    "timeout_ms": (TIMEOUT_MS_MIN, TIMEOUT_MS_MAX),
    "rise": (1, COUNT_MAX),
    "fall": (1, COUNT_MAX),
}


def count(value: object, field: str, name: str, low: int, high: int) -> int:
    """Validate an integer of a check. Raises InvalidRequest."""
    if type(value) is not int or not low <= value <= high:
        raise InvalidRequest(
            f"{field}: {name} must be an integer from {low} to {high}, not {shorten(value)}",
            field=field,
        )
    return value


def _text(value: object, field: str, rule: str, bytes_max: int) -> str:
    if type(value) is not str or not value or has_control(value) or len(value) > bytes_max:
        refuse(field, rule, value)
    if not value.isascii() and len(value.encode(errors="replace")) > bytes_max:
        raise InvalidRequest(f"{field}: at most {bytes_max} bytes", field=field)
    return value


def _url(value: object, field: str) -> str:
    rule = "http:/PATH, https:/PATH or a URL without a user"
    text = _text(value, field, rule, TARGET_BYTES_MAX)
    if not (_is_url(text) or _is_own_url(text)):
        refuse(field, rule, text)
    stray = _stray(text)
    if stray is not None:
        raise InvalidRequest(
            f"{field}: there is no option {stray[1][:60]}, only {', '.join(_OPTIONS['http'])} "
            "(write a comma in the URL as %2C)",
            field=field,
        )
    return text


def _host_port(value: object, field: str) -> str | None:
    if value is None:
        return None
    rule = "tcp or tcp:HOST:PORT"
    text = _text(value, field, rule, TARGET_BYTES_MAX)
    try:
        split_host_port(text)
    except ValueError:
        refuse(field, rule, text)
    return text


def split_host_port(text: str) -> tuple[str, int]:
    """Return host and port of `HOST:PORT`, IPv6 in brackets. Raises ValueError."""
    host, _, port = text.rpartition(":")
    bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    if (":" in bare) != (bare is not host) or not (port.isascii() and port.isdigit()):
        raise ValueError(text)
    try:
        rules.address(bare, "host")
        return bare, rules.integer(int(port), "port", 1, 65_535)
    except InvalidRequest:
        raise ValueError(text) from None


def _nowhere(_value: object, _field: str) -> None:
    return None


_TARGETS = {"http": _url, "tcp": _host_port, "exec": _nowhere, "ttl": _nowhere}


def _command(value: object, field: str) -> tuple[str, ...]:
    if not isinstance(value, list | tuple) or not 1 <= len(value) <= WORDS_MAX:
        raise InvalidRequest(
            f"{field}: a command must be a list of 1 to {WORDS_MAX} words, not {shorten(value)}",
            field=field,
        )
    words = tuple(value)
    fits = all(type(word) is str and not has_control(word) for word in words)
    if not fits or not words[0] or len(" ".join(words).encode(errors="replace")) > TARGET_BYTES_MAX:
        raise InvalidRequest(
            f"{field}: a command must be words without control characters, together at most "
            f"{TARGET_BYTES_MAX} bytes",
            field=field,
        )
    return words


def _match(value: object, field: str) -> str | None:
    return None if value is None else _text(value, field, "a text to find", MATCH_BYTES_MAX)


def _server_name(value: object, field: str) -> str | None:
    if value is None:
        return None
    try:
        return rules.address(value, field)
    except InvalidRequest:
        raise InvalidRequest(
            f"{field}: tls_server_name must be a host name such as shop.example, "
            f"not {shorten(value)}",
            field=field,
        ) from None


def _skip_verify(value: object, field: str) -> bool:
    if type(value) is not bool:
        raise InvalidRequest(
            f"{field}: tls_skip_verify must be true or false, not {shorten(value)}", field=field
        )
    return value


# -- as text and as tables -------------------------------------------------------------------------

TEXT_MAX = 16 * 1024  # characters of a `--check`, or of a command with its quotes

_OPTION = r"(?:interval|timeout|rise|fall|match)=.*"
_TLS_OPTION = r"tls_(?:server_name|skip_verify)(?:=.*)?"
_is_option = re.compile(f"{_OPTION}|{_TLS_OPTION}", re.DOTALL).fullmatch
# The arguments of a command may look like the options for TLS.
_is_command_option = re.compile(_OPTION, re.DOTALL).fullmatch


def parse(text: str) -> Check:
    """Parse the text of a `--check`. Raises InvalidRequest."""
    if len(text) > TEXT_MAX:
        refuse("check", f"at most {TEXT_MAX} characters", text)
    body, tail = _split_options(text)
    options = dict(map(_option, tail))
    kind, colon, rest = body.partition(":")
    if kind not in {"https", *KINDS}:
        refuse("check", "http:/PATH, a URL, tcp, tcp:HOST:PORT, exec:CMD or ttl:10s", text)
    if kind in ("exec", "ttl") and not rest:
        missing = "a command, such as exec:pg_isready" if kind == "exec" else "a time: ttl:10s"
        raise InvalidRequest(f"check: {kind} needs {missing}", field="check")
    if kind in ("http", "https"):
        return from_table({"http": body, **options})
    return from_table({kind: rest if colon else True, **options})


def _split_options(text: str) -> tuple[str, list[str]]:
    """Return the text of a `--check` without the options at its end, and these."""
    parts, command = text.split(","), text.startswith("exec:")
    # In a command, or in a URL with parameters, `,Timeout=5` may be the user's own.
    exact = command or "=" in parts[0] or "?" in text
    fits, end = _is_command_option if command else _is_option, len(parts)
    while end > 1:
        name, equals, value = parts[end - 1].partition("=")
        if not fits((name if exact else name.strip().lower()) + equals + value):
            break
        end -= 1
    return ",".join(parts[:end]), parts[end:]


def _option(text: str) -> tuple[str, object]:
    """Return name and value of an option of `--check`; a name alone means true."""
    name, equals, value = text.partition("=")
    return name.strip().lower(), value if equals else True


def from_table(table: Mapping[str, Any]) -> Check:
    """Parse a check of a service file, or the options of a `--check`. Raises InvalidRequest."""
    kinds = [kind for kind in KINDS if kind in table]
    if len(kinds) != 1:
        raise InvalidRequest(f"check: must have one of {', '.join(KINDS)}", field="check")
    kind, what = kinds[0], table[kinds[0]]
    options = _read_options(kind, {name: value for name, value in table.items() if name != kind})
    if kind == "tcp" and what is True:
        return Check.tcp(**options)
    if kind == "exec" and isinstance(what, list):
        return Check.exec(what, **options)
    if not isinstance(what, str):
        raise InvalidRequest(f"check: {kind} must be a text, not {shorten(what)}", field="check")
    if kind == "exec":
        return Check.exec(_words(what), **options)
    makers: Mapping[str, Any] = {"http": Check.http, "tcp": Check.tcp, "ttl": Check.ttl}
    made: Check = makers[kind](what, **options)
    return made


def _read_options(kind: str, options: dict[str, Any]) -> dict[str, Any]:
    unknown = [name for name in options if name not in _OPTIONS[kind]]
    if unknown:
        takes = ", ".join(_OPTIONS[kind]) or "no options"
        shown = shorten(unknown[0]).strip("'")
        raise InvalidRequest(f"check: {kind} has no option {shown}; it has {takes}", field="check")
    for name in ("rise", "fall"):
        if name in options:
            options[name] = _count(options[name], name)
    if "tls_skip_verify" in options:
        value = options["tls_skip_verify"]
        value = value == "true" if value in ("true", "false") else value
        options["tls_skip_verify"] = _skip_verify(value, "check")
    return options


_TIMES = ("interval", "timeout", "rise", "fall")
_OPTIONS: Mapping[str, tuple[str, ...]] = {
    "http": (*_TIMES, "match", "tls_server_name", "tls_skip_verify"),
    "tcp": _TIMES,
    "exec": _TIMES,
    "ttl": (),
}


def _count(value: object, name: str) -> int:
    if isinstance(value, str) and len(value) < 10 and value.isascii() and value.strip().isdigit():
        value = int(value.strip())
    return count(value, "check", name, 1, COUNT_MAX)


def _words(text: str) -> list[str]:
    if len(text) > TEXT_MAX:  # `shlex` takes quadratic time
        refuse("check", f"a command of at most {TEXT_MAX} characters", text)
    try:
        return shlex.split(text)
    except ValueError as error:
        raise InvalidRequest(f"check: exec: {error}: {shorten(text)}", field="check") from None
