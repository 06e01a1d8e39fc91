"""Ends the listeners that the policy forbids after a reload."""

import asyncio
from collections import defaultdict

from discoagent.agent.broadcast.streams import ListenerStreams
from discoagent.agent.host.access import Privileges
from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.host.user_names import FoundNames
from discoagent.broadcast.listeners import Listener
from discoagent.errors import Refused
from discoagent.system.background import start_task
from discoagent.system.slices import in_slices
from discoagent.system.troubles import Troubles

WAIT_SECONDS = 0.5  # for which a reload waits, so that a slow directory of users does not fail it


class Revocation:
    """Has a task for each user whose listeners are undecided. They stay meanwhile."""

    def __init__(self, privileges: Privileges, streams: ListenerStreams) -> None:
        self._privileges, self._streams = privileges, streams
        self._tasks: list[asyncio.Task[None]] = []
        self._troubles = Troubles("broadcast")

    async def apply_policy(self) -> None:
        """Check all present listeners. What takes long goes on after the return."""
        self.close()
        if not self._privileges.policy.listen:
            return
        by_user = defaultdict[ClientCredentials, list[Listener]](list)
        async for listener in in_slices(self._streams.listeners()):
            asker = self._streams.asker_of(listener)
            if asker is not None and not self._privileges.is_trusted(asker.uid):
                by_user[asker].append(listener)
        self._tasks = [start_task(self._check_all(*it)) for it in by_user.items()]
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=WAIT_SECONDS)

    def close(self) -> None:
        """Stop checking, and forget which listeners were ended."""
        for task in self._tasks:
            task.cancel()
        self._troubles.clear()

    async def _check_all(self, asker: ClientCredentials, listeners: list[Listener]) -> None:
        async for found in self._privileges.names.fresh(asker):
            listeners = [it async for it in in_slices(listeners) if not self._check(it, found)]
            if not listeners:
                return

    def _check(self, listener: Listener, found: FoundNames) -> bool:
        """End a listener if it is forbidden. Return False if these names do not decide that."""
        if (asker := self._streams.asker_of(listener)) is None:
            return True
        try:
            return self._privileges.check_listener(asker.uid, listener.feed.topics, found)
        except Refused as error:
            self._streams.refuse(listener, error)
            self._troubles.report(
                (asker.uid, listener.feed.topics),
                f"ended a listener of pid {asker.pid}: {error.message}",
                "to permit it, change `listen` of [policy] and run `discoctl reload`",
            )
            return True
