"""The authors of rules and turns, such as `alice on h2`.

The name is looked up on the author's host, because other hosts may give its uid to another user.
"""

import asyncio
from contextlib import suppress

from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.host.threads import Workers
from discoagent.agent.host.user_names import KNOWN_SECONDS, USERS_KEPT, NamesUnknownError
from discoagent.api.rules import is_user_name
from discoagent.system import accounts

FIRST_WAIT_SECONDS = 0.25  # for a user's first request; later ones never wait


class Authors:
    """Names the users of this node. While a name is unknown, the uid stands in for it."""

    def __init__(self, node: str, workers: Workers) -> None:
        self._node, self._workers = node, workers
        self._names: dict[int, str] = {}
        self._asked_at: dict[int, float] = {}  # of each user's last lookup

    def of(self, asker: ClientCredentials, sudo_user: str | None = None) -> str:
        """Return the author of a request. Only root's claim of a `sudo_user` counts.

        Raises NamesUnknownError for a user's first request, so call it before any change.
        """
        if asker.uid != 0:
            return f"{self._name(asker.uid)} on {self._node}"
        claim = "" if sudo_user in (None, "root") else f" (sudo {sudo_user})"
        return f"root{claim} on {self._node}"

    def _name(self, uid: int) -> str:
        loop, asked_at = asyncio.get_running_loop(), self._asked_at.get(uid)
        if asked_at is None and len(self._asked_at) >= USERS_KEPT:
            self._asked_at.clear()
            self._names.clear()
        if asked_at is None or loop.time() - asked_at > KNOWN_SECONDS:
            lookup = self._look_up(uid, loop.time())
            if asked_at is None:
                raise NamesUnknownError(_at_most(lookup, FIRST_WAIT_SECONDS), is_late=False)
        return self._names.get(uid, f"uid {uid}")

    def _look_up(self, uid: int, now: float) -> asyncio.Future[str | None]:
        def store(lookup: asyncio.Future[str | None]) -> None:
            with suppress(OSError):  # no answer, or no thread: the last name stays
                self._names[uid] = lookup.result() or f"uid {uid}"

        self._asked_at[uid] = now
        lookup = self._workers.do(lambda: _name_of(uid))
        lookup.add_done_callback(store)
        return lookup


def _name_of(uid: int) -> str | None:
    user = accounts.user_with(uid)
    return user.pw_name if user is not None and is_user_name(user.pw_name) else None


def _at_most(lookup: asyncio.Future[str | None], seconds: float) -> asyncio.Future[None]:
    """Return a future that ends with the lookup, or after these seconds."""
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[None] = loop.create_future()

    def end(*_: object) -> None:
        timer.cancel()
        if not ended.done():
            ended.set_result(None)

    timer = loop.call_later(seconds, end)
    lookup.add_done_callback(end)
    return ended
