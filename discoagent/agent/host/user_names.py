"""The names of local users and of their groups.

A host may look up the names of users and groups at a server (LDAP), which takes a while, or does
not answer. So the agent looks them up in threads, and a request that depends on them waits.
A request that the names found so far permit does not wait for the others.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Collection
from typing import NamedTuple

from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.host.threads import Workers
from discoagent.errors import AgentUnavailable
from discoagent.system import accounts

KNOWN_SECONDS = 60.0  # after which the names of a user are looked up again
USERS_KEPT = 1_024
WAITING_MAX = 64  # requests of a user that wait for its names
RETRY_SECONDS = 1.0  # after a lookup without an answer

Names = frozenset[str]
_Key = tuple[int, int]


class FoundNames(NamedTuple):
    """The names of a user, or those that are known so far."""

    names: Names
    is_complete: bool


class NamesUnknownError(Exception):
    """The names of a user are being looked up. Repeat the request when `known` is done.

    `is_late`: a lookup has already had no answer.
    """

    def __init__(self, known: asyncio.Future[None], *, is_late: bool) -> None:
        super().__init__("the agent is still looking up the user's name and groups")
        self.known = known
        self.is_late = is_late


class UserNames:
    """The names of the users that sent requests, with those of their groups."""

    def __init__(self, workers: Workers, now: Callable[[], float] = time.monotonic) -> None:
        self._workers = workers
        self._now = now
        self._known: dict[_Key, tuple[float, FoundNames]] = {}
        self._sought: dict[_Key, asyncio.Future[None]] = {}
        self._waiting: dict[_Key, int] = {}

    def of(self, asker: ClientCredentials, enough: Collection[str] = ()) -> Names:
        """Return the names and numbers of a client's user and groups; groups begin with `@`.

        Names that may be outdated are returned, and looked up again. So is a part of the names, if
        it has one of `enough`. Raises NamesUnknownError if they are not known yet, and
        AgentUnavailable if too many requests wait for them.
        """
        key = (asker.uid, asker.gid)
        known = self._known.get(key)
        if known is not None:
            at, (names, is_complete) = known
            if is_complete or not names.isdisjoint(enough):
                if self._now() - at > KNOWN_SECONDS:
                    self._seek(key)
                return names
        waiting = self._waiting[key] = self._waiting.get(key, 0) + 1
        if waiting > WAITING_MAX:
            raise AgentUnavailable(
                f"the groups of uid {asker.uid} are still being looked up", kind="limit"
            )
        pause = 0.0 if known is None else RETRY_SECONDS
        raise NamesUnknownError(self._seek(key, pause), is_late=known is not None)

    async def fresh(self, asker: ClientCredentials) -> AsyncIterator[FoundNames]:
        """Yield a client's numbers, and then the results of new lookups, until one is complete."""
        key = (asker.uid, asker.gid)
        found, pause = _numbers(key), 0.0
        yield found
        while not found.is_complete:
            await asyncio.shield(self._seek(key, pause))
            _, found = self._known.get(key, (0, found))
            pause = RETRY_SECONDS
            yield found

    def _seek(self, key: _Key, pause: float = 0.0) -> asyncio.Future[None]:
        if key not in self._sought:
            loop = asyncio.get_running_loop()
            self._sought[key] = loop.create_future()
            loop.call_later(pause, self._look_up, key)
        return self._sought[key]

    def _look_up(self, key: _Key) -> None:
        ended = self._workers.do(lambda: _looked_up(*key))
        ended.add_done_callback(lambda _: self._found(key, ended))

    def _found(self, key: _Key, ended: asyncio.Future[FoundNames]) -> None:
        self._waiting.pop(key, None)
        self._known.pop(key, None)
        if len(self._known) >= USERS_KEPT:
            del self._known[next(iter(self._known))]
        # Without a thread, the numbers are all that is known.
        self._known[key] = self._now(), _numbers(key) if ended.exception() else ended.result()
        self._sought.pop(key).set_result(None)


def _numbers(key: _Key) -> FoundNames:
    return FoundNames(frozenset((str(key[0]), f"@{key[1]}")), is_complete=False)


def _looked_up(uid: int, gid: int) -> FoundNames:
    names, groups, is_complete = {str(uid)}, {gid}, True
    try:
        if (user := accounts.user_with(uid)) is not None:
            names.add(user.pw_name)
            found = accounts.groups_of(user)
            groups, is_complete = groups | found.gids, found.is_complete
    except accounts.UnansweredError:
        is_complete = False
    for number in groups:
        names.add(f"@{number}")
        try:
            if (group := accounts.group_with(number)) is not None:
                names.add(f"@{group.gr_name}")
        except accounts.UnansweredError:
            is_complete = False
    return FoundNames(frozenset(names), is_complete)
