"""The names of local users and of their groups.

A host may look up the names of users and groups at a server (LDAP), which takes a while, or does
not answer. So the agent looks them up in threads, and a request that depends on them waits.
"""

import asyncio
import grp
import os
import pwd
import time
from collections.abc import Callable

from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.host.threads import Workers
from discoagent.errors import AgentUnavailable
from discoagent.system.troubles import Troubles

KNOWN_SECONDS = 60.0  # after which the names of a user are looked up again
USERS_KEPT = 1_024
WAITING_MAX = 64  # requests of a user that wait for its names
SLOW_SECONDS = 5.0  # after which a lookup is reported, again and again
_REMEDY = "check the sources of users and groups in /etc/nsswitch.conf"

Names = frozenset[str]
_Key = tuple[int, int]


class NamesUnknownError(Exception):
    """The names of a user are being looked up. Repeat the request when `known` is done."""

    def __init__(self, known: asyncio.Future[Names]) -> None:
        super().__init__("the agent is still looking up the user's name and groups")
        self.known = known


class UserNames:
    """The names of the users that sent requests, with those of their groups."""

    def __init__(self, workers: Workers, now: Callable[[], float] = time.monotonic) -> None:
        self._workers = workers
        self._now = now
        self._known: dict[_Key, tuple[float, Names]] = {}
        self._sought: dict[_Key, asyncio.Future[Names]] = {}
        self._waiting: dict[_Key, int] = {}
        self._lookups = Troubles("lookup")

    def of(self, asker: ClientCredentials) -> Names:
        """Return the names and numbers of a client's user and groups; groups begin with `@`.

        Names that may be outdated are returned, and looked up again. Raises NamesUnknownError if
        there are none yet, and AgentUnavailable if too many requests wait for them.
        """
        key = (asker.uid, asker.gid)
        known = self._known.get(key)
        if known is None:
            waiting = self._waiting[key] = self._waiting.get(key, 0) + 1
            if waiting > WAITING_MAX:
                raise AgentUnavailable(
                    f"the groups of uid {asker.uid} are still being looked up", kind="limit"
                )
            raise NamesUnknownError(self._seek(key))
        if self._now() - known[0] > KNOWN_SECONDS:
            self._seek(key)
        return known[1]

    def _seek(self, key: _Key) -> asyncio.Future[Names]:
        sought = self._sought.get(key)
        if sought is None:
            sought = self._sought[key] = self._workers.do(lambda: _looked_up(*key))
            sought.add_done_callback(lambda found: self._found(key, found))
            sought.get_loop().call_later(SLOW_SECONDS, self._report_slow, key, sought)
        return sought

    def _report_slow(self, key: _Key, sought: asyncio.Future[Names]) -> None:
        if not sought.done():
            text = f"the lookup of the groups of uid {key[0]} hangs, and its requests may wait"
            self._lookups.report(key, text, _REMEDY)
            sought.get_loop().call_later(SLOW_SECONDS, self._report_slow, key, sought)

    def _found(self, key: _Key, found: asyncio.Future[Names]) -> None:
        del self._sought[key]
        self._waiting.pop(key, None)
        if len(self._known) >= USERS_KEPT:
            self._known.clear()
        failed = found.cancelled() or found.exception() is not None
        self._known[key] = self._now(), _numbers(*key) if failed else found.result()
        if not failed:
            self._lookups.end(key)
        elif not found.cancelled():
            text = f"cannot look up the groups of uid {key[0]}, so [policy] knows only its number"
            self._lookups.report(key, f"{text}: {found.exception()}", _REMEDY)


def _numbers(uid: int, gid: int) -> Names:
    return frozenset((str(uid), f"@{gid}"))


def _looked_up(uid: int, gid: int) -> Names:
    names, groups = {str(uid)}, {gid}
    try:
        user = pwd.getpwuid(uid)
    except KeyError:
        pass
    else:
        names.add(user.pw_name)
        groups.update(os.getgrouplist(user.pw_name, user.pw_gid))
    for group in groups:
        names.add(f"@{group}")
        try:
            names.add(f"@{grp.getgrgid(group).gr_name}")
        except KeyError:
            continue
    return frozenset(names)
