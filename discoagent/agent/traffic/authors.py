"""The authors of rules and turns, such as `alice on h2`.

The name is looked up on the author's host, because other hosts may give its uid to another user.
"""

import asyncio

from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.host.logins import Logins
from discoagent.agent.host.user_names import NamesUnknownError

FIRST_WAIT_SECONDS = 0.25  # for a user's first request; later ones never wait


class Authors:
    """Names the users of this node. While a name is unknown, the uid stands in for it."""

    def __init__(self, node: str, logins: Logins) -> None:
        self._node, self._logins = node, logins

    def of(self, asker: ClientCredentials, sudo_user: str | None = None) -> str:
        """Return the author of a request. Only root's claim of a `sudo_user` counts.

        Raises NamesUnknownError for a user's first request, so call it before any change.
        """
        if asker.uid != 0:
            return f"{self._name(asker.uid)} on {self._node}"
        claim = "" if sudo_user in (None, "root") else f" (sudo {sudo_user})"
        return f"root{claim} on {self._node}"

    def _name(self, uid: int) -> str:
        if (first := self._logins.prepare(uid)) is not None:
            raise NamesUnknownError(_at_most(first, FIRST_WAIT_SECONDS), is_late=False)
        return self._logins.name(uid)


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
