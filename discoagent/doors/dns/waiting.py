"""The queries that wait: for lookups of host names, or for other datacenters."""

import asyncio
from collections.abc import Callable
from functools import partial

from discoagent.doors.dns.aliases import CHAIN_MAX
from discoagent.doors.dns.forms import Elsewhere
from discoagent.doors.dns.hosts import Hosts
from discoagent.doors.dns.remote import RemoteNames
from discoagent.doors.dns.resolver import HostResolver
from discoagent.doors.dns.responder import ElsewhereError, Responder, UnresolvedError
from discoagent.system.troubles import Troubles

WAITING_MAX = 1_000  # queries in each of the three groups; others get what is known

Lack = UnresolvedError | ElsewhereError
Tasks = set[asyncio.Task[None]]


class Waiting:
    """Answers queries when what they lack has arrived.

    Remote names that are in use have places of their own, which random names cannot take.
    """

    def __init__(self, responder: Responder, resolver: HostResolver, remote: RemoteNames) -> None:
        self._responder, self._resolver, self._remote = responder, resolver, remote
        self._for_lookups: Tasks = set()
        self._in_use: Tasks = set()
        self._new: Tasks = set()
        self._full = Troubles("queries")

    def close(self) -> None:
        """Drop the queries that wait."""
        for task in (*self._for_lookups, *self._in_use, *self._new):
            task.cancel()

    def add(
        self,
        query: bytes,
        lack: Lack,
        send: Callable[[bytes | None], None],
        *,
        tcp: bool = False,
        loopback: bool = False,
    ) -> asyncio.Task[None] | None:
        """Return the task that will send an answer; None if one was sent at once instead."""
        group: Tasks | None
        if isinstance(lack, ElsewhereError):
            group = self._in_use if self._remote.in_use(lack.names) else self._new
        else:
            group = self._for_lookups if self._resolver.start(lack.names) else None
        if group is None or len(group) >= WAITING_MAX:
            if group is not None:
                self._report_full(lack)
            send(self._responder.answer(query, tcp=tcp, loopback=loopback, final=True))
            return None

        async def answer() -> None:
            send(await self.answer(query, lack, tcp=tcp, loopback=loopback))

        task = asyncio.create_task(answer())
        group.add(task)
        task.add_done_callback(group.discard)
        return task

    def _report_full(self, lack: Lack) -> None:
        if isinstance(lack, ElsewhereError):
            awaited, remedy = "other datacenters", "`discoctl datacenters` shows their states"
        else:
            awaited, remedy = "lookups of host names", "check the resolver of this host"
        text = f"{WAITING_MAX} queries wait for {awaited}, so further ones may get SERVFAIL"
        self._full.report(awaited, text, remedy)

    async def answer(
        self, query: bytes, lack: Lack, *, tcp: bool, loopback: bool = False
    ) -> bytes | None:
        """Return the answer to a query. Remote names may lead to further ones, and to lookups."""
        answer = partial(self._responder.answer, query, tcp=tcp, loopback=loopback)
        fetched: dict[Elsewhere, Hosts | None] = {}
        for _ in range(CHAIN_MAX + 2):
            if isinstance(lack, UnresolvedError):
                if lookups := self._resolver.start(lack.names):
                    await asyncio.wait(lookups)
                break
            found = await asyncio.gather(*map(self._remote.find, lack.names))
            fetched.update(zip(lack.names, found, strict=True))
            try:
                return answer(fetched=fetched)
            except (UnresolvedError, ElsewhereError) as error:
                lack = error
        return answer(final=True, fetched=fetched)
