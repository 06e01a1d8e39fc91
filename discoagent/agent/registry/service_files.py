"""The instances of service files, which are registered at the start and changed by a reload.

A reload applies the differences: unchanged services are not touched. If a file is invalid, its
services stay as they are, and all other files are applied. A service whose user cannot be looked up
stays as it is too, and is applied as soon as that user is found.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from typing import NamedTuple, Protocol

from discoagent.agent.host import credentials
from discoagent.agent.host.access import Privileges
from discoagent.agent.local_api.operations import ReloadCall
from discoagent.agent.local_api.replies import Caller, Handlers, Replies
from discoagent.agent.registry.declarations import FileCheck, Problem, Service
from discoagent.agent.registry.entries import Entries, Ownership
from discoagent.agent.registry.instances import Instances
from discoagent.agent.registry.node_checks import CheckChange, NodeChecks
from discoagent.agent.registry.service_reader import read_all
from discoagent.core.entry import CauseWord, Entry, Key, Kind
from discoagent.core.limits import NODE_CHECKS_MAX
from discoagent.errors import Conflict, DiscoError
from discoagent.model.instance import Json, Lifetime, file_owner, is_of_a_file, unpack_owner
from discoagent.system import accounts
from discoagent.system.late_reads import StalledReadError
from discoagent.system.slices import run_in_slices
from discoagent.system.toml_files import clipped

RETRY_SECONDS = 1.0  # between two looks for the users that have had no answer
SLICE_SECONDS = 0.02  # for the changes of a reload, before other work may run

_log = logging.getLogger("discoagent")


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
    warnings: list[str]
    checks: list[CheckChange]

    @property
    def removed(self) -> list[Key]:
        """The keys of the removed instances."""
        return [(Kind.SERVICE, it.service, it.id) for it in self.changes if it.change == "removed"]

    def to_json(self) -> Json:
        """Return the part of a reload's answer about services."""
        return {
            "services": [change._asdict() for change in self.changes],
            "checks": [change._asdict() for change in self.checks],
            "problems": [problem._asdict() for problem in self.problems],
        }


class _Reading(NamedTuple):
    """What the files declare. `unanswered` has the services whose users are not known yet."""

    wanted: dict[Key, Service]
    unanswered: dict[Key, Problem]
    checks: list[FileCheck]
    outcome: ReloadOutcome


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
        node_checks: NodeChecks,
        uid: int,
        privileges: Privileges,
        reload: Reloads,
    ) -> None:
        """`reload` reloads the configuration with these files. `uid` is the agent's user."""
        self.problems: list[Problem] = []  # the problems of the last reload
        self.warnings: list[str] = []
        self._directory = directory
        self._entries = entries
        self._instances = instances
        self._node_checks = node_checks
        self._uid = uid
        self._privileges = privileges
        self._reload = reload
        self._origins: dict[Key, str] = {}
        self._sources: dict[Key, tuple[str, ...]] = {}
        self._retry: asyncio.TimerHandle | None = None

    def handlers(self, replies: Replies) -> Handlers:
        """Return the handler of each operation."""

        def reload(caller: Caller, call: ReloadCall) -> None:
            self._privileges.check_operator(caller.asker, "reload")
            actor = self._entries.actor(caller.asker)
            answer = partial(replies.answer_change, caller)
            self._reload(dry_run=call.dry_run, actor=actor, then=answer)

        return {ReloadCall: reload}

    def apply(
        self, *, dry_run: bool = False, actor: bytes = b"", patience: float | None = None
    ) -> ReloadOutcome:
        """Apply the differences to the files; with `dry_run` only return them.

        `patience`: the seconds to wait for each user, in place of the usual second.
        """
        reading = self._read(patience)
        self._compare_checks(reading.checks, reading.outcome, actor, dry_run=dry_run)
        for _ in self._compare(reading, reading.wanted, actor, dry_run=dry_run):
            pass
        return reading.outcome

    async def apply_in_slices(self, *, dry_run: bool, actor: bytes) -> ReloadOutcome:
        """Do the same, while the agent answers requests and sends heartbeats."""
        if not dry_run:
            self.close()
        reading = await asyncio.to_thread(self._read, None)
        self._compare_checks(reading.checks, reading.outcome, actor, dry_run=dry_run)
        steps = self._compare(reading, reading.wanted, actor, dry_run=dry_run)
        await run_in_slices(steps, SLICE_SECONDS)
        return reading.outcome

    def close(self) -> None:
        """Stop waiting for users."""
        if self._retry is not None:
            self._retry.cancel()

    def _read(self, patience: float | None) -> _Reading:
        warnings: list[str] = []
        checks: list[FileCheck] = []
        try:
            wanted, problems = read_all(self._directory, warnings, checks)
        except StalledReadError as error:  # as if the directory could not be read: nothing changes
            wanted, problems = {}, [Problem(str(self._directory), None, None, error.message)]
            checks.clear()
        unanswered = _find_users(wanted, list(wanted), patience)
        outcome = ReloadOutcome([], [*problems, *unanswered.values()], warnings, [])
        return _Reading(wanted, unanswered, checks, outcome)

    def _retry_later(self, reading: _Reading, actor: bytes) -> None:
        loop = asyncio.get_running_loop()
        self._retry = loop.call_later(RETRY_SECONDS, self._apply_late, reading, actor)

    def _apply_late(self, before: _Reading, actor: bytes) -> None:
        """Apply the services whose users have been found since, as their files were then."""
        unanswered = _find_users(before.wanted, before.unanswered, 0.0)
        if len(unanswered) == len(before.unanswered):
            self._retry_later(before, actor)
            return
        solved = {problem for key, problem in before.unanswered.items() if key not in unanswered}
        problems = [it for it in self.problems if it not in solved]
        reading = _Reading(
            before.wanted, unanswered, [], ReloadOutcome([], problems, self.warnings, [])
        )
        for _ in self._compare(reading, before.unanswered, actor, dry_run=False):
            pass

    def _compare_checks(
        self, wanted: list[FileCheck], outcome: ReloadOutcome, actor: bytes, *, dry_run: bool
    ) -> None:
        """Add the differences in the checks of the node, and apply them unless `dry_run`."""
        node, bad = self._node_checks, {problem.file for problem in outcome.problems}
        if self._directory not in bad:
            ids = {str(each.check.id) for each in wanted}
            outcome.checks.extend(node.keep_declared(ids, bad, actor, dry_run=dry_run))
        for file, line, check in wanted[: NODE_CHECKS_MAX + 1]:  # one error tells of the limit
            try:
                if change := node.declare(check, self._uid, file, actor, dry_run=dry_run):
                    outcome.checks.append(change)
            except DiscoError as error:
                outcome.problems.append(Problem(file, line, error.field, error.message))

    def _compare(
        self, reading: _Reading, keys: Iterable[Key], actor: bytes, *, dry_run: bool
    ) -> Iterator[None]:
        """Add the differences to the outcome, and apply them unless `dry_run`; one at a time.

        Only the services in `keys` are added or changed.
        """
        wanted, unanswered, _, outcome = reading
        self._instances.settle()  # so that waiting registrations are compared as well
        bad = {problem.file for problem in outcome.problems}
        for key in keys:
            yield
            if key not in unanswered and bad.isdisjoint(self._sources.get(key, ())):
                self._compare_one(key, wanted[key], outcome, actor, dry_run=dry_run)
        for entry in self._unwanted(wanted, bad):
            if entry is not None:
                origin = self._origins.get(entry.key)
                outcome.changes.append(ServiceChange("removed", entry.name, entry.id, origin))
                if not dry_run:
                    self._entries.remove(entry, CauseWord.RELOAD, actor)
                    self._origins.pop(entry.key, None)
                    self._sources.pop(entry.key, None)
            yield
        if not dry_run:
            self.problems, self.warnings = outcome.problems, outcome.warnings
            if unanswered:
                self._retry_later(reading, actor)
            yield from _log_changes(outcome)

    def _compare_one(
        self, key: Key, service: Service, outcome: ReloadOutcome, actor: bytes, *, dry_run: bool
    ) -> None:
        try:
            if change := self._make(key, service, actor, dry_run=dry_run):
                outcome.changes.append(ServiceChange(change, key[1], key[2], service.file))
        except DiscoError as error:
            outcome.problems.append(Problem(service.file, service.line, error.field, error.message))

    def _make(self, key: Key, service: Service, actor: bytes, *, dry_run: bool) -> str | None:
        """Register or change one instance; return the change."""
        before = self._entries.get(key)
        if before is not None and not is_of_a_file(before.owner):
            if self._entries.owner_is_running(before):
                owner = credentials.describe(unpack_owner(before.owner))
                raise Conflict(f"id: {key[1]}/{key[2]} is registered by {owner}", field="id")
            if not dry_run:
                self._entries.make_way(before)
            before = None
        owner_bytes = file_owner(service.uid(self._uid))
        ownership = Ownership(actor, owner_bytes, Lifetime("static"))
        change = self._instances.declare(service.call, key, ownership, before, dry_run=dry_run)
        if not dry_run:
            self._origins[key], self._sources[key] = service.file, service.sources
        return change

    def _unwanted(self, wanted: Collection[Key], bad: Collection[str]) -> Iterator[Entry | None]:
        """Yield the instances that no file has any more, unless an invalid file may have them.

        None means that other work may get a turn. After a restart of the agent, the file of an
        entry is not known.
        """
        if self._directory in bad:  # the directory itself cannot be read
            return
        for key in [it.key for it in self._entries.services(lambda it: is_of_a_file(it.owner))]:
            entry = self._entries.get(key)  # it may have changed in another turn
            gone = entry is not None and key not in wanted and is_of_a_file(entry.owner)
            if gone and bad:
                origin = self._origins.get(key)
                gone = origin is not None and origin not in bad
            yield entry if gone else None


def _find_users(
    wanted: dict[Key, Service], keys: Iterable[Key], patience: float | None
) -> dict[Key, Problem]:
    """Replace the names of users by their uids; return a problem for each that has no answer."""
    by_name: dict[str, list[Key]] = {}
    for key in keys:
        if isinstance(name := wanted[key].user, str):
            by_name.setdefault(name, []).append(key)
    unanswered: dict[Key, Problem] = {}
    for name, owned in by_name.items():
        try:
            if (user := accounts.user_named(name, patience)) is not None:
                wanted.update((key, wanted[key]._replace(user=user.pw_uid)) for key in owned)
        except accounts.UnansweredError:
            text = f"user: the lookup of {clipped(name)} has had no answer; the agent keeps trying"
            unanswered |= {
                it: Problem(wanted[it].file, wanted[it].line, "user", text) for it in owned
            }
    return unanswered


def _log_changes(outcome: ReloadOutcome) -> Iterator[None]:
    for warning in outcome.warnings:
        yield
        _log.warning("%s", warning)
    for problem in outcome.problems:
        yield
        _log.error("%s; the services of this file stay unchanged", problem)
    for check in outcome.checks:
        _log.info("service files: check %s of the node %s", check.id, check.change)
    for change in outcome.changes:
        yield
        _log.info("service files: %s/%s %s", change.service, change.id, change.change)
