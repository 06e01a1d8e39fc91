"""Service files: reading those of a directory, and each error with its line and field.

    [[service]]
    name = "web"
    port = 8080
    check = [{ http = "/health", interval = "5s" }]

Keys: name, id, port, address, tags, meta, check and user. The user may change the instance, and
runs its check commands; the default is the agent's own user. So the files need the same protection
as the agent's configuration: no file is read that other users may write to.

A `[[check]]` at the top is a check of the node. Consul's files are in `consul_files.py`.
"""

import errno
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

from discoagent.agent.local_api.operations import RegisterCall
from discoagent.agent.registry.consul_files import ConsulFiles
from discoagent.agent.registry.declarations import (
    FileCheck,
    Problem,
    Service,
    WrongFileError,
    place,
)
from discoagent.api import check_notation, check_rules, extras, rules
from discoagent.api.rules import LifetimeRequest
from discoagent.core.entry import Key, Kind
from discoagent.core.limits import ENTRY_BYTES_MAX
from discoagent.errors import InvalidRequest, shorten
from discoagent.model.check import Check
from discoagent.paths import is_directory, may_exist
from discoagent.system import file_rights, safe_paths, toml_files
from discoagent.system.escapes import printable
from discoagent.system.text_files import TextFileError, read_text
from discoagent.system.toml_files import REPORTS_MAX

CONSUL_SUFFIXES = (".json", ".hcl")
LIKELY_MILLISECONDS = 1_000  # an interval without a unit, from here on
_is_header = re.compile(r"\s*\[\[\s*service\s*\]\]").match
_names_a_secret = re.compile(r"(?i)auth|cookie|token|key|secret|password").search
_is_check_header = re.compile(r"\s*\[\[\s*check\s*\]\]").match


def read(
    file: str, text: str, warnings: list[str] | None = None, checks: list[FileCheck] | None = None
) -> list[Service]:
    """Return all services of a file, and add to `warnings` and to the `checks` of the node.

    Raises WrongFileError for the first error.
    """
    try:
        table = toml_files.parse(text, file)
    except TextFileError as error:
        raise WrongFileError(file, error.line, None, error.cause) from None
    for key in table:
        if key not in ("service", "check"):
            message = f"{key}: there is no such key, only [[service]] and [[check]]"
            raise WrongFileError(file, _line_of(text, key, 0), key, message)
    of_node = list(_node_checks(file, text, table.get("check", [])))
    services = table.get("service", [])
    if not isinstance(services, list) or not all(isinstance(it, dict) for it in services):
        raise WrongFileError(file, 1, "service", "service: must be written [[service]]")
    headers = [number for number, line in enumerate(text.split("\n")) if _is_header(line)]
    starts = headers if len(headers) == len(services) else [0] * len(services)
    found = [_service(file, text, start, it) for start, it in zip(starts, services, strict=True)]
    if warnings is not None:
        doubts = ((at, it) for at, one in zip(starts, services, strict=True) for it in _doubts(one))
        for start, doubt in islice(doubts, REPORTS_MAX):
            warnings.append(f"{file}:{_line_of(text, 'check', start)}: {doubt}")
    if checks is not None:
        checks += of_node
    return found


def _node_checks(file: str, text: str, tables: object) -> Iterator[FileCheck]:
    hint = "[[check]] is for the node, [[service.check]] for a service"
    if not isinstance(tables, list):
        raise WrongFileError(file, _line_of(text, "check", 0), "check", f"check: {hint}")
    lines = [at for at, line in enumerate(text.split("\n"), 1) if _is_check_header(line)]
    if len(lines) != len(tables):
        lines = [_line_of(text, "check", 0)] * len(tables)
    for line, table in zip(lines, tables, strict=True):
        try:
            (check,) = _checks([table], "check")
            yield FileCheck(file, line, check_rules.of_node(check.packed(), "check"))
        except InvalidRequest as error:
            raise WrongFileError(file, line, "check", f"{error.message} ({hint})") from None


def _doubts(service: Mapping[str, Any]) -> Iterator[str]:
    """Yield a sentence for each value of a valid service that is hardly meant as it is read."""
    checks = service.get("check", [])
    for check in checks if isinstance(checks, list) else [checks]:
        interval = check.get("interval")
        if isinstance(interval, int | float) and interval >= LIKELY_MILLISECONDS:
            yield (
                f"interval = {interval} is read as seconds, a check every {interval // 60:.0f} "
                f'minutes; write "{interval}ms" or "{interval}s"'
            )


def _service(file: str, text: str, start: int, table: Mapping[str, Any]) -> Service:
    try:
        return _made(file, start + 1, table)
    except InvalidRequest as error:
        field = error.field or "name"
        line = _line_of(text, field, start)
        raise WrongFileError(file, line, field, error.message) from None


def _made(file: str, line: int, table: Mapping[str, Any]) -> Service:
    values = {field: _read(field, value) for field, value in table.items()}
    if "name" not in values:
        raise InvalidRequest("name: is required", field="name")
    user = values.pop("user", None)
    call = RegisterCall(
        values.pop("name"),
        checks=values.pop("check", ()),
        lifetime=LifetimeRequest("static"),
        **values,
    )
    if call.port is None and any(check.needs_port for check in call.checks):
        raise InvalidRequest("check: needs a port, and the service has none", field="check")
    service = Service(file, line, call, user)
    rules.name(service.id, "id")
    return service


def _read(field: str, value: object) -> Any:
    reader = _READERS.get(field)
    if reader is None:
        raise InvalidRequest(
            f"{field}: a service has no such key; it has {', '.join(_READERS)}", field=field
        )
    return reader(value, field)


def _checks(value: object, field: str) -> Any:
    tables: list[Any] = value if isinstance(value, list) else [value]
    if wrong := [it for it in tables if not isinstance(it, dict)]:
        raise InvalidRequest(
            f"{field}: must be tables such as {{ tcp = true }}, not {check_rules.shown(wrong[0])}",
            field=field,
        )
    if any(len(str(it.get("exec"))) > ENTRY_BYTES_MAX for it in tables):  # too slow to split
        limit = check_rules.TARGET_BYTES_MAX
        raise InvalidRequest(f"{field}: a command must have at most {limit} bytes", field=field)
    return check_rules.read([check_notation.from_table(it).packed() for it in tables], field)


def _port(value: object, field: str) -> int | None:
    if isinstance(value, str) and re.fullmatch(r"[0-9]{1,5}", value):
        value = int(value)
    return rules.port(value, field)


def _user(value: object, field: str) -> str | int:
    if type(value) is int and 0 <= value < 2**32 - 1:
        return value
    if type(value) is str and value:
        return value
    raise InvalidRequest(
        f"{field}: must be a user's name or uid, not {shorten(value)}", field=field
    )


_READERS: Mapping[str, Callable[[object, str], Any]] = {
    "name": rules.name,
    "id": rules.name,
    "port": _port,
    "address": rules.address,
    "tags": rules.tags,
    "meta": rules.meta,
    "check": _checks,
    "user": _user,
    **extras.READERS,
}


def _line_of(text: str, field: str, start: int) -> int:
    """Return the line of a key, from 1; the search begins at `start`."""
    key = re.compile(
        rf"""\s*(?:\[+\s*)?(?:service\.)?["']?{re.escape(field[:128])}["']?\s*[.=\]]"""
    )
    for number, line in enumerate(text.split("\n")[start:], start):
        if number > start and _is_header(line):
            break
        if key.match(line):
            return number + 1
    return start + 1


def read_all(
    directory: str | None, warnings: list[str] | None = None, checks: list[FileCheck] | None = None
) -> tuple[dict[Key, Service], list[Problem]]:
    """Return the services of all files, and all errors; add to `warnings` and `checks`."""
    wanted: dict[Key, Service] = {}
    problems: list[Problem] = []
    warnings = [] if warnings is None else warnings
    checks = [] if checks is None else checks
    paths = _paths(directory, problems, warnings)
    for path in (it for it in paths if it.suffix == ".toml"):
        twice = []
        reader = partial(read, warnings=warnings, checks=checks)
        for service in _read_file(path, reader, problems) or ():
            key = (Kind.SERVICE, service.call.service, service.id)
            if key in wanted:
                first = wanted[key]
                said = f"id: {key[1]}/{key[2]} is already in {place(first)}"
                twice.append(Problem(service.file, service.line, "id", said))
            else:
                wanted[key] = service
        problems += twice[:REPORTS_MAX]
    problems += _drop_repeated(checks)[:REPORTS_MAX]
    if of_consul := [it for it in paths if it.suffix != ".toml" and _may_be_file(it)]:
        consul = ConsulFiles(problems, warnings)
        for path in of_consul:
            _read_file(path, consul.read, problems)
        consul.add_to(wanted, checks)
    warnings += islice(_exposed_secrets(wanted.values(), checks), REPORTS_MAX)
    return wanted, problems


def _exposed_secrets(services: Iterable[Service], checks: Iterable[FileCheck]) -> Iterator[str]:
    """Yield a warning for each file that has the password of a check, and that others may read."""
    files = [it.file for it in checks if _has_secret(it.check)]
    for service in services:
        if any(map(_has_secret, service.call.checks)):
            files += service.sources or [service.file]
    for file in dict.fromkeys(files):
        if readers := file_rights.exposure(file):
            yield (
                f"{file}: has a password or token for a check, and may be read by {readers}; "
                f"{file_rights.secret_remedy(file)}"
            )


def _has_secret(check: Check) -> bool:
    """Return whether a check sends credentials. Those of a URL have become a header."""
    return any(map(_names_a_secret, (check.body, *(name for name, _ in check.header))))


def _drop_repeated(checks: list[FileCheck]) -> list[Problem]:
    """Keep the first check with each id; return the problems of the others."""
    by_id: dict[str | None, FileCheck] = {}
    problems = []
    for each in checks:
        first = by_id.setdefault(each.check.id, each)
        if first is not each:
            said = f"id: the check {each.check.id} is already in {place(first)}"
            problems.append(Problem(each.file, each.line, "id", said))
    checks[:] = by_id.values()
    return problems


def _may_be_file(path: Path) -> bool:
    try:
        return not is_directory(path)
    except OSError:
        return True  # reading it reports the error


def _paths(directory: str | None, problems: list[Problem], warnings: list[str]) -> list[Path]:
    if directory is None:
        return []
    try:
        _check_writers(Path(directory))
        return toml_files.listed(Path(directory), warnings, also=CONSUL_SUFFIXES)
    except TextFileError as error:
        if error.errno != errno.ENOENT or may_exist(directory):
            problems.append(Problem(directory, None, None, file_rights.with_remedy(error)))
        return []


def _read_file[T](path: Path, reader: Callable[[str, str], T], problems: list[Problem]) -> T | None:
    """Return what `reader` makes of the name and the text of a file; or None, and add a problem."""
    name = printable(str(path))  # it is sent to clients, and may not be UTF-8
    try:
        _check_writers(path)
        return reader(name, read_text(path))
    except TextFileError as error:
        cause = file_rights.with_remedy(error, may_be_secret=True)
        wrong = WrongFileError(name, error.line, None, cause)
    except WrongFileError as error:
        wrong = error
    except Exception as error:  # noqa: BLE001 - whatever one file has, the agent goes on
        wrong = WrongFileError(name, None, None, f"cannot be read: {error!r}")
    problems.append(wrong.problem)
    return None


def _check_writers(path: Path) -> None:
    try:
        safe_paths.check(path)
    except safe_paths.ExposedError as error:
        raise TextFileError(path, None, file_rights.untrusted(error)) from None
    except OSError as error:
        raise TextFileError.of(path, error) from None
