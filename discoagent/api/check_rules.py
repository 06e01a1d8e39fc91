"""Health checks as users write them, and their validation: the keys of each kind, the limits. Pure.

There are three notations: the text of `--check`, tables in service files, and the maps of the local
API, which alone are validated as a whole.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, NoReturn

from discoagent.api import check_commands, check_headers, rules
from discoagent.api.check_commands import TEXT_MAX
from discoagent.api.rules import refuse
from discoagent.core.names import has_control
from discoagent.errors import InvalidRequest, shorten
from discoagent.model.check import TTL_FALL, WORDS, Check, with_host, without_user

KINDS = ("http", "tcp", "grpc", "exec", "ttl")
CHECKS_MAX = 8  # of one instance
INTERVAL_MS_MIN, INTERVAL_MS_MAX = 100, rules.TTL_MS_MAX
TIMEOUT_MS_MIN, TIMEOUT_MS_MAX = 10, 300 * 1000
COUNT_MAX = 100
TARGET_BYTES_MAX = 2_048
WORDS_MAX = 64
MATCH_BYTES_MAX = 256
HEADER_BYTES_MAX = 8_192  # of the headers and bodies of all checks of one instance
NOTE_MAX = 4_096

_stray = re.compile(r".*,([a-z]{3,}|tls_[a-z_]+)=[^,/&]*", re.DOTALL).fullmatch
_is_url = re.compile(r"https?://[^/\s@?#]+([/?]\S*)?").fullmatch
_is_own_url = re.compile(r"https?:/(?!/)\S*").fullmatch
_has_no_port = re.compile(r"https?://[^/?:\[]*:[0-9]*[^0-9/?].*@").match  # but a password
_report = rules.one_of(WORDS)


def read(value: object, field: str) -> tuple[Check, ...]:
    """Validate a list of maps. Raises InvalidRequest."""
    if not isinstance(value, list | tuple):
        _refuse_discreetly(field, "a list of maps", value)
    if len(value) > CHECKS_MAX:
        raise InvalidRequest(f"{field}: at most {CHECKS_MAX}, not {len(value)}", field=field)
    checks = tuple(read_one(each, field) for each in value)
    if sum(each.kind == "ttl" for each in checks) > 1:
        raise InvalidRequest(
            f"{field}: at most one ttl check, because `discoctl ttl` cannot choose between several",
            field=field,
        )
    size = sum(len((name + text).encode()) for each in checks for name, text in each.header)
    size += sum(len(each.body.encode()) for each in checks)
    if size > HEADER_BYTES_MAX:
        raise InvalidRequest(
            f"{field}: the headers and bodies have {size} bytes, the maximum is {HEADER_BYTES_MAX}",
            field=field,
        )
    return checks


def shown(value: object) -> str:
    """Return a check in any notation for an error message, without headers and passwords."""
    if isinstance(value, Mapping):
        return f"a map with the keys {shorten(list(value))}"
    if isinstance(value, list | tuple):
        return "a list"
    if isinstance(value, str):
        value = re.sub(r"(?is)((?:head\w{0,3}|body)\W).*", r"\1...", value)
        value = re.sub(r"(?s)^(\w+://?)?.*@", r"\1...@", value)
    return shorten(value)


def _refuse_discreetly(field: str, rule: str, value: object) -> NoReturn:
    raise InvalidRequest(f"{field}: must be {rule}, not {shown(value)}", field=field)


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
        _refuse_discreetly(field, f"a map with a kind of {', '.join(KINDS)}", value)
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
    target, header = value.get("target"), check_headers.read(value.get("header", ()), field)
    if kind == "http" and isinstance(target, str):
        target, header = without_user(target, header)
    return Check(
        kind,
        target=_TARGETS[kind](target, field),
        command=_command(value.get("command"), field) if kind == "exec" else (),
        match=_match(value.get("match"), field),
        tls_server_name=_server_name(value.get("tls_server_name"), field),
        tls_skip_verify=_flag(value, "tls_skip_verify", field),
        tls=_flag(value, "tls", field),
        header=header,
        method=check_headers.method(value.get("method", "GET"), field),
        body=check_headers.body(value.get("body", ""), field),
        **numbers,
    )


_TIMED = frozenset({"kind", "interval_ms", "timeout_ms", "rise", "fall"})
_TLS = ("tls_server_name", "tls_skip_verify")
_KEYS: Mapping[str, frozenset[str]] = {
    "http": _TIMED | {"target", "match", *_TLS, "header", "method", "body"},
    "grpc": _TIMED | {"target", "tls", *_TLS},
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
        _refuse_discreetly(field, rule, value)
    if not value.isascii() and len(value.encode(errors="replace")) > bytes_max:
        raise InvalidRequest(f"{field}: at most {bytes_max} bytes", field=field)
    return value


def _url(value: object, field: str) -> str:
    rule = "http:/PATH, https:/PATH or a URL"
    text = _text(value, field, rule, TARGET_BYTES_MAX)
    if _has_no_port(text) or not (_is_url(text) or _is_own_url(text)):
        hint = " (in a password write /, ? and # as %2F, %3F and %23)" if "@" in text else ""
        _refuse_discreetly(field, rule + hint, text)
    stray = _stray(text)
    if stray is not None and stray[1] == "header":  # the entry would publish it
        raise InvalidRequest(f"{field}: header must be a key, not a part of the URL", field=field)
    return text


def _host_port(value: object, field: str) -> str | None:
    if value is None:
        return None
    rule = "tcp or tcp:HOST:PORT"
    text = with_host(_text(value, field, rule, TARGET_BYTES_MAX))
    try:
        split_host_port(str(text))
    except ValueError:
        _refuse_discreetly(field, rule, value)
    return text


def _grpc_target(value: object, field: str) -> str | None:
    if value is None:
        return None
    rule = "grpc, grpc:/NAME, grpc:HOST:PORT or grpc:HOST:PORT/NAME"
    text = with_host(_text(value, field, rule, TARGET_BYTES_MAX))
    host_port, _, name = str(text).partition("/")
    if name.startswith("/") or _stray(name):
        _refuse_discreetly(field, f"{rule}, with the options {', '.join(_OPTIONS['grpc'])}", value)
    try:
        if host_port:
            split_host_port(host_port)
    except ValueError:
        _refuse_discreetly(field, rule, value)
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


_TARGETS = {
    "http": _url,
    "tcp": _host_port,
    "grpc": _grpc_target,
    "exec": _nowhere,
    "ttl": _nowhere,
}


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


def _flag(options: Mapping[str, Any], name: str, field: str) -> bool:
    value = options.get(name, False)
    if type(value) is not bool:
        raise InvalidRequest(
            f"{field}: {name} must be true or false, not {shorten(value)}", field=field
        )
    return value


# -- as text and as tables -------------------------------------------------------------------------

_OPTION = r"(?:interval|timeout|rise|fall|match)=.*"
_TLS_OPTION = r"tls_(?:server_name|skip_verify)(?:=.*)?"
_METHOD_OPTION = r"method=[^/&]*"
_is_option = re.compile(f"{_OPTION}|{_TLS_OPTION}|{_METHOD_OPTION}", re.DOTALL).fullmatch
# A URL may end with `,tls`.
_is_grpc_option = re.compile(f"{_OPTION}|{_TLS_OPTION}|tls(?:=.*)?", re.DOTALL).fullmatch
# The arguments of a command may look like the options for TLS.
_is_command_option = re.compile(_OPTION, re.DOTALL).fullmatch
_begins_header = re.compile(r" *header=([^:/&]*:.*)", re.DOTALL | re.IGNORECASE).fullmatch
_begins_body = re.compile(r" *body=(.*)", re.DOTALL).fullmatch
_has_body = re.compile(r", *(?:method=[^,/&]*|body=[^,/&]*)(?:,|\Z)").search
_like_a_header = re.compile(r",headers?[=.][^,&]*(?:[: ,]|\Z)", re.IGNORECASE).search


def parse(text: str) -> Check:
    """Parse the text of a `--check`. Raises InvalidRequest."""
    if len(text) > TEXT_MAX:
        _refuse_discreetly("check", f"at most {TEXT_MAX} characters", text)
    plain, private = (text, {}) if text.startswith("exec:") else _split_private(text)
    body, tail = _split_options(plain)
    options = dict(map(_option, tail)) | private
    kind, colon, rest = body.partition(":")
    if kind not in {"https", *KINDS}:
        rule = "http:/PATH, a URL, tcp, tcp:HOST:PORT, grpc:HOST:PORT/NAME, exec:CMD or ttl:10s"
        _refuse_discreetly("check", rule, text)
    if kind in ("exec", "ttl") and not rest:
        missing = "a command, such as exec:pg_isready" if kind == "exec" else "a time: ttl:10s"
        raise InvalidRequest(f"check: {kind} needs {missing}", field="check")
    if kind in ("http", "https"):
        check = from_table({"http": body, **options})
        _refuse_stray_option(str(check.target))
        return check
    return from_table({kind: rest if colon else True, **options})


def _split_options(text: str) -> tuple[str, list[str]]:
    """Return the text of a `--check` without the options at its end, and these."""
    parts, command = text.split(","), text.startswith("exec:")
    # In a command, or in a URL with parameters, `,Timeout=5` may be the user's own.
    exact = command or "=" in parts[0] or "?" in text
    fits, end = _is_command_option if command else _is_option, len(parts)
    if text.startswith("grpc"):
        fits = _is_grpc_option
    while end > 1:
        name, equals, value = parts[end - 1].partition("=")
        if not fits((name if exact else name.strip().lower()) + equals + value):
            break
        end -= 1
    return ",".join(parts[:end]), parts[end:]


def _split_private(text: str) -> tuple[str, dict[str, object]]:
    """Return the text of a `--check` without its headers and its body, and these as options.

    A value may have commas: it ends at the next option.
    """
    first, *parts = text.split(",")
    rest = [first]
    headers: list[str] = []
    bodies: list[str] = []
    within: list[str] | None = None
    has_body = _has_body(text)  # without a method, `,body=a/b` is a part of the URL
    for part in parts:
        name, equals, value = part.partition("=")
        if found := _begins_header(part):
            headers.append(found[1])
            within = headers
        elif has_body and within is not bodies and (found := _begins_body(part)):
            bodies.append(found[1])
            within = bodies
        elif within and not _is_option(name.strip().lower() + equals + value):
            within[-1] += f",{part}"
        else:
            rest.append(part)
            within = None
    options: dict[str, object] = {"body": bodies[-1]} if bodies else {}
    if headers:
        options["header"] = [_header(each) for each in headers]
    return ",".join(rest), options


def _header(text: str) -> tuple[str, str]:
    if _stray(text):
        raise InvalidRequest(
            f"check: a header is followed by an unknown option; there are {_HTTP_OPTIONS} "
            "(within a value, put a space after the comma)",
            field="check",
        )
    name, _, value = text.partition(":")
    return name, value


def _refuse_stray_option(url: str) -> None:
    """Refuse the URL of a `--check` if a part of it was probably meant as an option."""
    if _like_a_header(url):
        raise InvalidRequest("check: write a header as ,header=NAME:VALUE", field="check")
    stray = _stray(url)
    if stray is not None:
        raise InvalidRequest(
            f"check: there is no option {stray[1][:60]}, only {_HTTP_OPTIONS} "
            "(write a comma in the URL as %2C)",
            field="check",
        )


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
    make: Callable[..., Check] = getattr(Check, kind)
    if kind in ("tcp", "grpc") and what is True:
        return make(**options)
    if kind == "exec" and isinstance(what, list):
        return Check.exec(what, **options)
    if not isinstance(what, str):
        raise InvalidRequest(f"check: {kind} must be a text, not {shown(what)}", field="check")
    if kind == "exec":
        return Check.exec(check_commands.words(what), **options)
    return make(what, **options)


def _read_options(kind: str, options: dict[str, Any]) -> dict[str, Any]:
    unknown = [name for name in options if name not in _OPTIONS[kind]]
    if unknown:
        takes = ", ".join(_OPTIONS[kind]) or "no options"
        name = shorten(unknown[0]).strip("'")
        raise InvalidRequest(f"check: {kind} has no option {name}; it has {takes}", field="check")
    for name in ("rise", "fall"):
        if name in options:
            options[name] = _count(options[name], name)
    for name in options.keys() & {"tls", "tls_skip_verify"}:
        if options[name] in ("true", "false"):
            options[name] = options[name] == "true"
        _flag(options, name, "check")
    return options


_TIMES = ("interval", "timeout", "rise", "fall")
_OPTIONS: Mapping[str, tuple[str, ...]] = {
    "http": (*_TIMES, "match", *_TLS, "header", "method", "body"),
    "grpc": (*_TIMES, "tls", *_TLS),
    "tcp": _TIMES,
    "exec": _TIMES,
    "ttl": (),
}
_HTTP_OPTIONS = ", ".join(_OPTIONS["http"])


def _count(value: object, name: str) -> int:
    if isinstance(value, str) and len(value) < 10 and value.isascii() and value.strip().isdigit():
        value = int(value.strip())
    return count(value, "check", name, 1, COUNT_MAX)
