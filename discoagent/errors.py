"""The exceptions of discoagent.

    DiscoError                  7  any other error, such as a malformed answer of the agent
    ├── InvalidRequest          2  a field is invalid: nothing was changed
    ├── AgentUnavailable        3  no agent listens on the socket
    ├── Refused                 4  permission, ownership or key
    ├── DatacenterUnreachable   5  another datacenter does not answer
    ├── Conflict                6  the id, name or port is in use
    ├── NoInstance              1  no instance was found
    └── TimeoutExpired        124  the agent did not answer in time

The number is both the exit code of `discoctl` and the `code` of an error in the local API.
"""

from typing import Any, ClassVar


class DiscoError(Exception):
    """The base class. The message has the problem, the object that it concerns, and the remedy.

    `kind` is a word for programs. `field` is the name of the invalid field of the request, or None.
    """

    code: ClassVar[int] = 7
    default_kind: ClassVar[str] = "internal"

    def __init__(self, message: str, *, kind: str | None = None, field: str | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.kind = kind or self.default_kind
        self.field = field

    def to_json(self) -> dict[str, object]:
        """Return the JSON value of the contract."""
        return {
            "code": self.code,
            "kind": self.kind,
            "message": self.message,
            "field": self.field,
        }


class InvalidRequest(DiscoError):
    """A field breaks a rule; the message has its limit. Nothing was changed."""

    code = 2
    default_kind = "invalid"


class FilterError(InvalidRequest):
    """An invalid filter expression; `column` is the position of the mistake, from 1."""

    def __init__(self, message: str, expression: str, column: int) -> None:
        super().__init__(f"filter: column {column}: {message}", field="filter")
        self.expression = expression
        self.column = column

    def __reduce__(self) -> tuple[Any, ...]:
        # The default would pass `args`, which has only the finished text, to `__init__`.
        return type(self).__new__, (type(self), *self.args), vars(self)


class AgentUnavailable(DiscoError):
    """No agent listens on the socket; the message has every path that was tried."""

    code = 3
    default_kind = "unavailable"


class Refused(DiscoError):
    """The client lacks a permission; the message names the users that have it, or the node."""

    code = 4
    default_kind = "refused"


class DatacenterUnreachable(DiscoError):
    """Another datacenter has not answered for too long, or never; the message has the reason."""

    code = 5
    default_kind = "dc-unreachable"


class Conflict(DiscoError):
    """The id, name or port belongs to another running process; the message describes it."""

    code = 6
    default_kind = "conflict"


class NoInstance(DiscoError):
    """No instance was found."""

    code = 1
    default_kind = "none"


class TimeoutExpired(DiscoError):
    """The agent did not answer within the timeout."""

    code = 124
    default_kind = "timeout"


BY_CODE: dict[int, type[DiscoError]] = {
    kind.code: kind
    for kind in (
        DiscoError,
        InvalidRequest,
        AgentUnavailable,
        Refused,
        DatacenterUnreachable,
        Conflict,
        NoInstance,
        TimeoutExpired,
    )
}


def shorten(value: object) -> str:
    """Return a value for an error message: at most 60 characters, without control characters."""
    shown = repr(value)
    return shown if len(shown) <= 60 else f"{shown[:57]}..."
