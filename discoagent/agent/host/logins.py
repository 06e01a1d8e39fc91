"""The login names of local users, for display. A directory of users that hangs delays nothing."""

import asyncio
from contextlib import suppress

from discoagent.agent.host.threads import Workers
from discoagent.agent.host.user_names import KNOWN_SECONDS, USERS_KEPT
from discoagent.api.rules import is_user_name
from discoagent.system import accounts

THREADS_MAX = 2


class Logins:
    """A cache of names that is filled in threads. While a name is unknown, the uid stands in."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._workers = Workers(loop, THREADS_MAX)  # permissions must not wait behind these
        self._names = {0: "root"}
        self._asked_at: dict[int, float] = {}  # of each user's last lookup

    def close(self) -> None:
        """End the threads."""
        self._workers.close()

    def name(self, uid: int) -> str:
        """Return what is known now, and look the name up if that is old."""
        self.prepare(uid)
        return self._names.get(uid, f"uid {uid}")

    def prepare(self, uid: int) -> asyncio.Future[str | None] | None:
        """Begin a lookup if one is due; return it if it is the user's first."""
        now, asked_at = asyncio.get_running_loop().time(), self._asked_at.get(uid)
        if uid == 0 or (asked_at is not None and now - asked_at <= KNOWN_SECONDS):
            return None
        if asked_at is None and len(self._asked_at) >= USERS_KEPT:
            self._asked_at.clear()
            self._names = {0: "root"}

        def store(lookup: asyncio.Future[str | None]) -> None:
            with suppress(OSError):  # no answer, or no thread: the last name stays
                self._names[uid] = lookup.result() or f"uid {uid}"

        self._asked_at[uid] = now
        lookup = self._workers.do(lambda: _name_of(uid))
        lookup.add_done_callback(store)
        return lookup if asked_at is None else None


def _name_of(uid: int) -> str | None:
    user = accounts.user_with(uid)
    return user.pw_name if user is not None and is_user_name(user.pw_name) else None
