"""The instances of service files, which are registered at the start and changed by a reload.

A reload applies the differences: unchanged services are not touched. If a file is invalid, its
services stay as they are, and all other files are applied. Each error has its line and field.

    [[service]]
    name = "web"
    port = 8080
    check = [{ http = "/health", interval = "5s" }]

Keys: name, id, port, address, tags, meta, check and user. The user may change the instance, and
runs its check commands; the default is the agent's own user. So the files need the same protection
as the agent's configuration: no file is read that other users may write to.
"""

import asyncio
import logging
import pwd
import re
import tomllib
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from discoagent import safe_paths
from discoagent.agent.host import credentials
from discoagent.agent.host.access import Privileges
from discoagent.agent.local_api.operations import RegisterCall, ReloadCall
from discoagent.agent.local_api.replies import Caller, Replies
from discoagent.agent.registry.entries import Entries, Ownership
from discoagent.agent.registry.instances import Instances
from discoagent.api import check_rules, rules
from discoagent.api.rules import LifetimeRequest
from discoagent.core.entry import CauseWord, Entry, Key, Kind
from discoagent.errors import Conflict, DiscoError, InvalidRequest, shorten
from discoagent.model.instance import Json, Lifetime, Owner, unpack_owner

FILE = "file"  # the kind of owner for service files, which no client has
TURN = 0.02  # seconds for the changes of a reload before other work gets a turn

_log = logging.getLogger("discoagent")


BYTES_MAX = 1024 * 1024
_at_line = re.compile(r" ?\(at line (\d+), column \d+\)").search
_is_header = re.compile(r"\s*\[\[\s*service\s*\]\]").match


class Problem(NamedTuple):
    """An error in a file. `line` and `field` are None if they are unknown."""

    file: str
    line: int | None
    field: str | None
    message: str

    def __str__(self) -> str:
        place = self.file if self.line is None else f"{self.file}:{self.line}"
        return f"{place}: {self.message}"


class Service(NamedTuple):
    """One instance in a file; `user` is a name or a uid."""

    file: str
    line: int
    call: RegisterCall
    user: str | int | None

    @property
    def id(self) -> str:
        """The id of the instance: `name-port` or `name` if none is given."""
        call = self.call
        if call.id is not None:
            return call.id
        return call.service if call.port is None else f"{call.service}-{call.port}"


def read(file: str, text: str) -> list[Service]:
    """Return all services of a file. Raises WrongFileError for the first error."""
    try:
        table = tomllib.loads(text)
    except (ValueError, RecursionError) as error:  # not TOML, or nested too deeply
        found = _at_line(str(error))
        line = int(found[1]) if found else None
        message = str(error).replace(found[0], "") if found else str(error)
        raise WrongFileError(file, line, None, message) from None
    for key in table:
        if key != "service":
            raise WrongFileError(
                file, _line_of(text, key, 0), key, f"{key}: there is no such key, only [[service]]"
            )
    services = table.get("service", [])
    if not isinstance(services, list) or not all(isinstance(it, dict) for it in services):
        raise WrongFileError(file, 1, "service", "service: must be written [[service]]")
    headers = [number for number, line in enumerate(text.splitlines()) if _is_header(line)]
    starts = headers if len(headers) == len(services) else [0] * len(services)
    return [_service(file, text, start, it) for start, it in zip(starts, services, strict=True)]


class WrongFileError(Exception):
    """A file is invalid."""

    def __init__(self, file: str, line: int | None, field: str | None, message: str) -> None:
        self.problem = Problem(file, line, field, message)
        super().__init__(str(self.problem))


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
    if not all(isinstance(it, dict) for it in tables):
        raise InvalidRequest(
            f"{field}: must be tables such as {{ tcp = true }}, not {shorten(value)}", field=field
        )
    return check_rules.read([check_rules.from_table(it).packed() for it in tables], field)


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
    "port": rules.port,
    "address": rules.address,
    "tags": rules.tags,
    "meta": rules.meta,
    "check": _checks,
    "user": _user,
}


def _line_of(text: str, field: str, start: int) -> int:
    """Return the line of a key, from 1; the search begins at `start`."""
    key = re.compile(rf"""\s*(?:\[+\s*)?(?:service\.)?["']?{re.escape(field)}["']?\s*[.=\]]""")
    for number, line in enumerate(text.splitlines()[start:], start):
        if number > start and _is_header(line):
            break
        if key.match(line):
            return number + 1
    return start + 1


def read_all(directory: str | None) -> tuple[dict[Key, Service], list[Problem]]:
    """Return the services of all files, and all errors."""
    wanted: dict[Key, Service] = {}
    problems: list[Problem] = []
    for path in _paths(directory, problems):
        try:
            found = read(str(path), _text(path))
        except WrongFileError as error:
            problems.append(error.problem)
            continue
        for service in found:
            key = (Kind.SERVICE, service.call.service, service.id)
            if key in wanted:
                first = wanted[key]
                said = f"id: {key[1]}/{key[2]} is already in {first.file}:{first.line}"
                problems.append(Problem(service.file, service.line, "id", said))
            else:
                wanted[key] = service
    return wanted, problems


def _paths(directory: str | None, problems: list[Problem]) -> list[Path]:
    if directory is None:
        return []
    try:
        safe_paths.check(directory)
        return sorted(path for path in Path(directory).iterdir() if path.suffix == ".toml")
    except FileNotFoundError:
        return []
    except OSError as error:
        problems.append(Problem(directory, None, None, error.strerror or str(error)))
        return []


def _text(path: Path) -> str:
    name = str(path)
    try:
        safe_paths.check(path)
        with open(path, "rb", opener=safe_paths.opener) as file:
            text = file.read(BYTES_MAX + 1)
        if len(text) > BYTES_MAX:
            raise WrongFileError(name, None, None, f"is larger than {BYTES_MAX} bytes")
        return text.decode("utf-8-sig")
    except OSError as error:
        raise WrongFileError(name, None, None, error.strerror or str(error)) from None
    except UnicodeDecodeError as error:
        line = error.object[: error.start].count(b"\n") + 1
        raise WrongFileError(name, line, None, "is not UTF-8; save the file as UTF-8") from None


class ServiceChange(NamedTuple):
    """The change of one instance by a reload: `added`, `updated` or `removed`."""

    change: str
    service: str
    id: str
    file: str | None


class ReloadOutcome(NamedTuple):
    """The changes of a reload (or with `dry_run` the possible ones), and the problems."""

    changes: list[ServiceChange]
    problems: list[Problem]

    @property
    def removed(self) -> list[Key]:
        """The keys of the removed instances."""
        return [(Kind.SERVICE, it.service, it.id) for it in self.changes if it.change == "removed"]

    def to_json(self) -> Json:
        """Return the part of a reload's answer about services."""
        return {
            "services": [change._asdict() for change in self.changes],
            "problems": [problem._asdict() for problem in self.problems],
        }


class Reloads(Protocol):
    """Reloads the whole configuration for `actor`; with `dry_run` only finds the differences."""

    def __call__(self, *, dry_run: bool, actor: bytes, then: Callable[[Json], None]) -> None:
        """Begin, and call `then` with the changes."""


class ServiceFiles:
    """The service files of one directory, and their instances."""

    def __init__(
        self,
        *,
        directory: str | None,
        entries: Entries,
        instances: Instances,
        uid: int,
        privileges: Privileges,
        reload: Reloads,
    ) -> None:
        """`reload` reloads the configuration with these files. `uid` is the agent's user."""
        self.problems: list[Problem] = []  # the problems of the last reload
        self._directory = directory
        self._entries = entries
        self._instances = instances
        self._uid = uid
        self._privileges = privileges
        self._reload = reload
        self._origins: dict[Key, str] = {}

    def handlers(self, replies: Replies) -> Mapping[type, Callable[[Caller, Any], None]]:
        """Return the handler of each operation."""

        def reload(caller: Caller, call: ReloadCall) -> None:
            self._privileges.check_operator(caller.asker, "reload")
            actor = self._entries.actor(caller.asker)
            answer = partial(replies.answer_change, caller)
            self._reload(dry_run=call.dry_run, actor=actor, then=answer)

        return {ReloadCall: reload}

    def apply(self, *, dry_run: bool = False, actor: bytes = b"") -> ReloadOutcome:
        """Apply the differences to the files; with `dry_run` only return them."""
        wanted, problems = read_all(self._directory)
        outcome = ReloadOutcome([], problems)
        for _ in self._compare(wanted, outcome, actor, dry_run=dry_run):
            pass
        return outcome

    async def apply_in_turns(self, *, dry_run: bool, actor: bytes) -> ReloadOutcome:
        """Do the same, while the agent answers requests and sends heartbeats."""
        loop = asyncio.get_running_loop()
        wanted, problems = await asyncio.to_thread(read_all, self._directory)
        outcome = ReloadOutcome([], problems)
        until = loop.time() + TURN
        for _ in self._compare(wanted, outcome, actor, dry_run=dry_run):
            if loop.time() >= until:
                await asyncio.sleep(0)
                until = loop.time() + TURN
        return outcome

    def _compare(
        self, wanted: Mapping[Key, Service], outcome: ReloadOutcome, actor: bytes, *, dry_run: bool
    ) -> Iterator[None]:
        """Add all differences to the outcome, and apply them unless `dry_run`; one at a time."""
        self._instances.settle()  # so that waiting registrations are compared as well
        bad = {problem.file for problem in outcome.problems}
        for key, service in wanted.items():
            yield
            try:
                change = self._make(key, service, actor, dry_run=dry_run)
            except DiscoError as error:
                problem = Problem(service.file, service.line, error.field, error.message)
                outcome.problems.append(problem)
                continue
            if change is not None:
                outcome.changes.append(ServiceChange(change, key[1], key[2], service.file))
        for entry in self._unwanted(wanted, bad):
            if entry is not None:
                origin = self._origins.get(entry.key)
                outcome.changes.append(ServiceChange("removed", entry.name, entry.id, origin))
                if not dry_run:
                    self._entries.remove(entry, CauseWord.RELOAD, actor)
                    self._origins.pop(entry.key, None)
            yield
        if not dry_run:
            self.problems = outcome.problems
            yield from _log_changes(outcome)

    def _make(self, key: Key, service: Service, actor: bytes, *, dry_run: bool) -> str | None:
        """Register or change one instance; return the change."""
        before = self._entries.get(key)
        if before is not None and not _is_of_a_file(before):
            if self._entries.lives(before):
                owner = credentials.describe(unpack_owner(before.owner))
                raise Conflict(f"id: {key[1]}/{key[2]} is registered by {owner}", field="id")
            if not dry_run:
                self._entries.make_way(before)
            before = None
        owner_bytes = credentials.user_owner(FILE, Owner(self._user(service)))
        ownership = Ownership(actor, owner_bytes, Lifetime("static"))
        change = self._instances.declare(service.call, key, ownership, before, dry_run=dry_run)
        if not dry_run:
            self._origins[key] = service.file
        return change

    def _user(self, service: Service) -> int:
        match service.user:
            case None:
                return self._uid
            case int(uid):
                return uid
            case name:
                try:
                    return pwd.getpwnam(name).pw_uid
                except KeyError:
                    raise InvalidRequest(f"user: there is no user {name}", field="user") from None

    def _unwanted(self, wanted: Collection[Key], bad: Collection[str]) -> Iterator[Entry | None]:
        """Yield the instances that no file has any more, unless an invalid file may have them.

        None means that other work may get a turn. After a restart of the agent, the file of an
        entry is not known.
        """
        if self._directory in bad:  # the directory itself cannot be read
            return
        for key in [entry.key for entry in self._entries.services()]:
            entry = self._entries.get(key)
            gone = entry is not None and key not in wanted and _is_of_a_file(entry)
            if gone and bad:
                origin = self._origins.get(key)
                gone = origin is not None and origin not in bad
            yield entry if gone else None


def _is_of_a_file(entry: Entry) -> bool:
    owner = credentials.user_owner(FILE, Owner(unpack_owner(entry.owner).uid))
    return credentials.same_identity(entry.owner, owner)


def _log_changes(outcome: ReloadOutcome) -> Iterator[None]:
    for problem in outcome.problems:
        _log.error("%s; the services of this file stay unchanged", problem)
    for change in outcome.changes:
        yield
        _log.info("service files: %s/%s %s", change.service, change.id, change.change)
