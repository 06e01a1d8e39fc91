"""The failed requests that an operator must know of, because their programs may ignore the error.

These are refused changes, requests beyond a limit, and internal errors. A mistake in a query, or a
name that nothing has, concerns only the one who asks.

Any user of the socket can cause them, so none is a problem for `doctor`. Any user can also read its
findings, so an error that may quote a value of the request is reported without its message.
"""

from discoagent.agent.local_api.operations import OPERATIONS
from discoagent.agent.local_api.replies import Caller
from discoagent.api.protocol import Request
from discoagent.config.policy import TOPIC_TABLES
from discoagent.errors import Conflict, DiscoError, InvalidRequest, Refused, shorten
from discoagent.system.troubles import Troubles

# The operations that change the entries of this node, or that the policy restricts.
CHANGES = frozenset(
    {"register", "update", "renew", "ttl", "deregister", "maint", "drain"}
    | {"track", "retrack", "untrack", "broadcast", "listen"}
    | {"add-check", "remove-check", "add-node-check", "remove-node-check", "node-ttl"}
)
_OF_POLICY = ("policy", "permission")  # kinds of errors
_CORRECT = "correct the program that sends it"
_REMEDIES = {
    "policy": "permit it in `{}` of [policy] and run `discoctl reload`, or use another name",
    "limit": "see `discoctl manual limits`",
    "permission": "send it as a user who may, or correct the program",
}


class OverQuota(InvalidRequest):
    """A request exceeds a quota. The message quotes none of its values."""


class RefusalLog:
    """The failed requests of one incarnation."""

    def __init__(self) -> None:
        self._refused = Troubles("requests")
        self._checks = Troubles("requests", summary="refused a check")
        self._limits = Troubles("limits")
        self._bugs = Troubles("internal")

    def close(self) -> None:
        """End all troubles."""
        for troubles in (self._refused, self._checks, self._limits, self._bugs):
            troubles.clear()

    def end_those_of_policy(self) -> None:
        """End the troubles that a changed policy may have mended. A further refusal is new."""
        self._refused.end_all(lambda key: isinstance(key, tuple) and key[3] in _OF_POLICY)

    def refused(self, caller: Caller, error: DiscoError) -> None:
        """Report the error with which a request is answered, unless it is an ordinary one."""
        request, uid = caller.request, caller.asker.uid
        if request is None or request.arguments.get("dry_run"):
            return
        if isinstance(error, OverQuota) or error.kind == "limit":
            text = f"refused {_described(caller)}: {error.message}"
            self._limits.report((uid, request.operation), text, _REMEDIES["limit"])
        elif error.kind == "internal":  # no file descriptor is left; the message has the remedy
            self._limits.report(error.message, f"refused {_described(caller)}: {error.message}")
        elif request.operation in CHANGES and (cause := _cause(request, error)):
            key = (uid, request.operation, _name(request), error.kind, error.field)
            table = request.operation if request.operation in TOPIC_TABLES else "register"
            remedy = _REMEDIES.get(error.kind, _CORRECT).format(table)
            quotes_check = isinstance(error, Refused) and error.kind == "check"
            troubles = self._checks if quotes_check else self._refused
            troubles.report(key, f"refused {_described(caller)}: {cause}", remedy)

    def bug(self, caller: Caller, error: Exception) -> None:
        """Report an unexpected exception. Only the log gets its message."""
        kind = type(error).__name__
        self._bugs.report(
            (caller.request and caller.request.operation, kind),
            f"internal error in {_described(caller)}: {kind}",
            "that is a bug: report it with the traceback in the agent's log",
            bug=error,
        )


def _cause(request: Request, error: DiscoError) -> str | None:
    """Return why a change was refused; None if correct programs also get this error."""
    if isinstance(error, Conflict):  # a program may try an id, and then replace its instance
        return None if error.field == "id" else error.message
    if isinstance(error, Refused):
        return error.message
    if not isinstance(error, InvalidRequest):
        return None
    known = OPERATIONS[request.operation].arguments
    if not request.arguments.keys() <= known.keys():  # a later client tries what this agent knows
        return None
    invalid = f"its `{error.field}` is" if error.field in known else "it is"
    return f"{invalid} invalid or beyond a limit (the program got the details)"


def _described(caller: Caller) -> str:
    request, asker = caller.request, caller.asker
    what = "a request" if request is None else f"`{request.operation}`"
    if request is not None and (name := _name(request)):
        what += f" of {name}"
    return f"{what} by uid {asker.uid} (pid {asker.pid})"


def _name(request: Request) -> str:
    """Return the name of the service, topic or instance that a request is about, if it has one."""
    names = (request.arguments.get(it) for it in ("service", "topic", "id"))
    return next((shorten(name) for name in names if isinstance(name, str)), "")
