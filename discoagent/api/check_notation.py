"""Health checks as users write them: the text of `--check`, and tables in service files. Pure.

`check_rules.py` validates the result.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any

from discoagent.api import check_commands
from discoagent.api.check_commands import TEXT_MAX
from discoagent.api.check_rules import (
    COUNT_MAX,
    GRPC_OPTIONS,
    KINDS,
    count,
    flag,
    refuse_discreetly,
    shown,
    stray_option,
)
from discoagent.errors import InvalidRequest, shorten
from discoagent.model.check import Check, CommonOptions

_OPTION = r"(?:interval|timeout|rise|fall|match)=.*"
_TLS_OPTION = r"tls_(?:server_name|skip_verify)(?:=.*)?"
_METHOD_OPTION = r"method=[^/&]*"
_COMMON = tuple(CommonOptions.__annotations__)
_COMMON_OPTION = f"(?:{'|'.join(_COMMON)})=.*"
_is_common_option = re.compile(_COMMON_OPTION, re.DOTALL).fullmatch
_is_option = re.compile(
    f"{_OPTION}|{_COMMON_OPTION}|{_TLS_OPTION}|{_METHOD_OPTION}", re.DOTALL
).fullmatch
# A URL may end with `,tls`.
_is_grpc_option = re.compile(
    f"{_OPTION}|{_COMMON_OPTION}|{_TLS_OPTION}|tls(?:=.*)?", re.DOTALL
).fullmatch
# The arguments of a command may look like the options for TLS.
_is_command_option = re.compile(f"{_OPTION}|{_COMMON_OPTION}", re.DOTALL).fullmatch
_begins_header = re.compile(r" *header=([^:/&]*:.*)", re.DOTALL | re.IGNORECASE).fullmatch
_begins_body = re.compile(r" *body=(.*)", re.DOTALL).fullmatch
_has_body = re.compile(r", *(?:method=[^,/&]*|body=[^,/&]*)(?:,|\Z)").search
_like_a_header = re.compile(r",headers?[=.][^,&]*(?:[: ,]|\Z)", re.IGNORECASE).search


def parse(text: str) -> Check:
    """Parse the text of a `--check`. Raises InvalidRequest."""
    if len(text) > TEXT_MAX:
        refuse_discreetly("check", f"at most {TEXT_MAX} characters", text)
    plain, private = (text, {}) if text.startswith("exec:") else _split_private(text)
    body, tail = _split_options(plain)
    options = dict(map(_option, tail)) | private
    kind, colon, rest = body.partition(":")
    if kind not in {"https", *KINDS}:
        rule = "http:/PATH, a URL, tcp, tcp:HOST:PORT, grpc:HOST:PORT/NAME, exec:CMD or ttl:10s"
        refuse_discreetly("check", rule, text)
    if kind in ("exec", "ttl") and not rest:
        missing = "a command, such as exec:/opt/check" if kind == "exec" else "a time: ttl:10s"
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
    # Arguments and parameters often end with `,name=x`: there it must follow another option.
    if exact and not (command and len(",".join(parts[:end]).split()) == 1):
        while end < len(parts) and _is_common_option(parts[end]):
            end += 1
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
    if stray_option(text):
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
    if ",notes=" in url and "?" not in url:
        raise InvalidRequest("check: notes cannot have a comma here", field="check")
    stray = stray_option(url)
    if stray is not None and stray[1] in _COMMON:
        raise InvalidRequest(
            f"check: after a URL with parameters, {stray[1]} must follow another option, such as "
            ",interval=5s (write a comma in the URL as %2C)",
            field="check",
        )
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
    unknown = [name for name in options if name not in (*_OPTIONS[kind], *_COMMON)]
    if unknown:
        takes = ", ".join((*_OPTIONS[kind], *_COMMON))
        name = shorten(unknown[0]).strip("'")
        raise InvalidRequest(f"check: {kind} has no option {name}; it has {takes}", field="check")
    for name in ("rise", "fall"):
        if name in options:
            options[name] = _count(options[name], name)
    for name in options.keys() & {"tls", "tls_skip_verify"}:
        if options[name] in ("true", "false"):
            options[name] = options[name] == "true"
        flag(options, name, "check")
    return options


_TIMES = ("interval", "timeout", "rise", "fall")
_OPTIONS: Mapping[str, tuple[str, ...]] = {
    "http": (*_TIMES, "match", "tls_server_name", "tls_skip_verify", "header", "method", "body"),
    "grpc": GRPC_OPTIONS,
    "tcp": _TIMES,
    "exec": _TIMES,
    "ttl": (),
}
_HTTP_OPTIONS = ", ".join((*_OPTIONS["http"], *_COMMON))


def _count(value: object, name: str) -> int:
    if isinstance(value, str) and len(value) < 10 and value.isascii() and value.strip().isdigit():
        value = int(value.strip())
    return count(value, "check", name, 1, COUNT_MAX)
