"""The log of the requests that the door refuses. Some clients drop the answer without a word.

No query, token or value of a header gets into the log, although a message may quote them.

A line quotes at most a few plain words of a body; the client gets the whole message. `Troubles`
bounds the lines for each status, separately for changes and reads. Reads that get 404, paths
outside the API, port probes and clients that hang up are not logged.
"""

import logging
import re
from functools import partial
from http import HTTPStatus

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError, LineTooLong

from discoagent.doors.follower import Follower
from discoagent.doors.http.secret_files import Tokens
from discoagent.errors import AgentUnavailable, DiscoError, InvalidRequest, Refused
from discoagent.system.troubles import Troubles

READS = frozenset({"GET", "HEAD", "OPTIONS"})
API_PATHS = ("/v1/", "/v3/", "/metrics")  # other requests come from scanners and browsers
ACL_PATHS = "/v1/acl/"  # these may end with a token
PATH_CHARACTERS_MAX = 200
HIDDEN = "..."

_HOST_REFUSED = "its Host is not a name of this host; add the name to `hosts` in [http]"
# The remedies for the statuses whose messages may have none.
_REMEDIES = {
    400: "correct the request; `discoctl manual http` describes it",
    404: "correct the path, or register the instance again",
    405: "use another method",
    413: "send a smaller body",
    504: "`discoctl doctor` shows whether the agent is overloaded",
}
# An excerpt of a body may have a token, or a check's headers.
_EXCERPT = re.compile(r""", not (?!'[\w .:/-]*'(?:$|[ ;]))['"\[{].*""", re.DOTALL)
_URL_QUERY = re.compile(r"""[?]\w+=[^\s'"]*""")
_DUPLICATE = re.compile(r"Duplicate '([A-Za-z-]{1,40})' header")


class Refusals:
    """Reports refused requests as troubles. `tokens` are those of the door."""

    def __init__(self, tokens: Tokens, follower: Follower) -> None:
        # The longer one first, because it may contain the other.
        self._tokens = sorted(filter(None, tokens), key=len, reverse=True)
        self._follower = follower
        # Each status has its own bound, so that a flood of one kind hides no other.
        self._troubles: dict[tuple[bool, int], Troubles] = {}

    def report(self, request: web.Request, status: int, reason: DiscoError | str) -> None:
        """Report a request that gets an error, unless that is ordinary traffic."""
        is_read = request.method in READS
        if _is_ordinary(request, status, is_read=is_read):
            return
        is_away = self._follower.stale_ms or not self._follower.synced
        if is_read and is_away and isinstance(reason, AgentUnavailable):
            return  # the door has logged that it waits for the agent
        log = partial(self._log, request, status, reason, is_read=is_read)
        if isinstance(reason, Refused) and reason.kind == "owner":
            request.content.on_eof(log)  # a client that hangs up within its request has no user
        else:
            log()

    def _log(
        self, request: web.Request, status: int, reason: DiscoError | str, *, is_read: bool
    ) -> None:
        path = ACL_PATHS + HIDDEN if request.path.startswith(ACL_PATHS) else request.path
        key: object
        if isinstance(reason, str):
            key = message = reason
        else:
            route = request.match_info.route.resource
            key = route and route.canonical, reason.kind, reason.field
            message = self._without_token(_discreet_message(request, reason, is_read=is_read))
        path = self._without_token(path).partition("?")[0][:PATH_CHARACTERS_MAX]
        self._of(status, is_read=is_read).report(
            (request.method, key),
            f"refused {request.method} {path} with {status}: {message}",
            "" if "; " in message else _REMEDIES.get(status, ""),
        )

    def filter(self, record: logging.LogRecord) -> bool:
        """Replace aiohttp's log of malformed requests, which quotes them, and has port probes."""
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, LineTooLong):
            cause = "its URL or a header is too long"
        elif isinstance(error, HttpProcessingError) and (twice := _DUPLICATE.match(error.message)):
            cause = f"it has the header {twice[1]} twice"
        else:
            return False
        self._of(400, is_read=False).report(
            cause, f"refused a request with 400: {cause}", "correct the client"
        )
        return False

    def _of(self, status: int, *, is_read: bool) -> Troubles:
        if (is_read, status) not in self._troubles:
            summary = f"refused a request with {status}"
            self._troubles[is_read, status] = Troubles("requests", summary=summary)
        return self._troubles[is_read, status]

    def _without_token(self, text: str) -> str:
        for token in self._tokens:
            text = text.replace(token, HIDDEN)
        return text


def _is_ordinary(request: web.Request, status: int, *, is_read: bool) -> bool:
    if not request.path.startswith(API_PATHS):
        return True
    if not is_read:
        return False
    if request.headers.get("Sec-Fetch-Site") == "same-origin":
        return True  # the door's own page shows the error, and asks for the token after a 403
    # With 401 a client of Consul learns that there are no ACLs.
    return status in (HTTPStatus.NOT_FOUND, HTTPStatus.UNAUTHORIZED)


def _discreet_message(request: web.Request, error: DiscoError, *, is_read: bool) -> str:
    """Return the message of an error without the values that may be secrets."""
    if error.kind == "host":
        return _HOST_REFUSED
    if error.kind in {"token", "origin", "read-only"}:
        return error.message  # it quotes nothing
    if isinstance(error, InvalidRequest) and error.kind == InvalidRequest.default_kind:
        if error.field == "query":
            return "it has an unknown query parameter, which the answer names"
        if error.field and (is_read or error.field in request.query or error.field == "payload"):
            return f"its `{error.field}` is invalid, as the answer explains"
    message = without_excerpts(error.message)
    for value in filter(None, request.query.values()):
        message = _without_word(message, value)
    return message


def without_excerpts(message: str) -> str:
    """Return a message without what it quotes from a body, except for a few plain words."""
    return _URL_QUERY.sub(f"?{HIDDEN}", _EXCERPT.sub("", message))


def _without_word(text: str, word: str) -> str:
    if word.lower() not in text.lower():  # most words need no pattern
        return text
    return re.sub(rf"(?i)(?<!\w){re.escape(word)}(?!\w)", HIDDEN, text)
