"""What service files of any format declare, and their errors, each with its file and line."""

from typing import NamedTuple

from discoagent.agent.local_api.operations import RegisterCall
from discoagent.api.rules import default_id
from discoagent.errors import InvalidRequest
from discoagent.model.check import Check
from discoagent.system.escapes import printable
from discoagent.system.toml_files import clipped


class Problem(NamedTuple):
    """An error in a file. `line` and `field` are None if they are unknown."""

    file: str
    line: int | None
    field: str | None
    message: str

    def __str__(self) -> str:
        return printable(f"{place(self)}: {self.message}")


class Service(NamedTuple):
    """One instance in a file; `user` is a name or a uid."""

    file: str
    line: int | None
    call: RegisterCall
    user: str | int | None
    sources: tuple[str, ...] = ()
    """For Consul's files: all that have a part of it. It stays as it is while one is invalid."""

    def uid(self, default: int) -> int:
        """Return the uid of its user. Raises InvalidRequest for a name that no uid has replaced."""
        if not isinstance(self.user, str):
            return default if self.user is None else self.user
        advice = "; write a uid without quotes" if self.user.isdigit() else ""
        raise InvalidRequest(f"user: there is no user {clipped(self.user)}{advice}", field="user")

    @property
    def id(self) -> str:
        """The id of the instance: `name-port` or `name` if none is given."""
        call = self.call
        return default_id(call.service, call.port) if call.id is None else call.id


class FileCheck(NamedTuple):
    """One check of the node in a file."""

    file: str
    line: int | None
    check: Check


class WrongFileError(Exception):
    """A file is invalid."""

    def __init__(self, file: str, line: int | None, field: str | None, message: str) -> None:
        self.problem = Problem(file, line, field and clipped(field), clipped(message))
        super().__init__(str(self.problem))


def place(of: Problem | Service | FileCheck) -> str:
    """Return `FILE:LINE`, or the file alone if the line is unknown."""
    return of.file if of.line is None else f"{of.file}:{of.line}"
