"""Notices when logouts may be late or lost, and holds messages until they have arrived.

An outage is a time in which the agent did not answer this server, or did not hear most of the
cluster. Only regular requests show that, because a hung agent keeps its connections.

Afterwards the backlog of a topic and the logouts come from different hosts, in any order. So the
messages wait until the former peers are heard again, and their logouts are applied.
"""

import asyncio
from collections.abc import Awaitable, Callable
from time import monotonic, time

from discoagent.aio import AsyncDisco
from discoagent.errors import AgentUnavailable, DiscoError, TimeoutExpired
from discoagent.phoenix.shared import CLOSED, RETRY_SECONDS
from discoagent.system.background import start_task

POLL_SECONDS = 1.0
MEMBERS_PER_POLL = 50  # on average: a larger cluster is listed less often, with pings between
OUTAGE_SECONDS_MIN = 3.0  # between two answers of the agent
OUTAGE_SECONDS_MAX = 270  # after a longer one, a logout may expire before the agent has caught up
PEERS_SECONDS_MAX = 5.0  # for which messages wait for a peer that stays silent
SYNC_SECONDS = 1.0  # for the agent to fetch the changes of a peer that it hears again


class Outages:
    """One hub's contact with its agent, and through it with the cluster."""

    def __init__(
        self,
        disco: AsyncDisco,
        *,
        apply_logouts: Callable[[], Awaitable[None]],
        close_sockets: Callable[[], None],
        report: Callable[[Exception], None],
    ) -> None:
        """`close_sockets` is called after an outage in which a logout may have expired."""
        self._disco = disco
        self._apply_logouts, self._close_sockets = apply_logouts, close_sockets
        self._report = report
        self._answered_at = monotonic(), time()
        self._heard_at: dict[str, float] = {}  # of the alive nodes, this one included
        self._silent_since: dict[str, float] = {}  # of the others, unless they have left
        self._awaited: set[str] = set()
        self._needs_recovery = False
        self._released = asyncio.Event()
        self._released.set()
        self._task = start_task(self._run())

    def close(self) -> None:
        """Stop asking the agent."""
        self._task.cancel()

    def interrupt(self) -> None:
        """Hold all messages until the logouts have been applied."""
        self._needs_recovery = True
        self._awaited.update(self._heard_at, self._silent_since if self._is_cut_off else ())
        self._released.clear()

    def holds(self, sender: str | None) -> bool:
        """Return whether a message of this node must wait for `released`."""
        if self._task.done():
            return False
        if self._released.is_set() and (
            self._unanswered_seconds() > OUTAGE_SECONDS_MIN
            or (self._is_cut_off and sender in self._silent_since)
        ):
            self.interrupt()
        return not self._released.is_set()

    async def released(self) -> None:
        """Wait until the logouts of an outage have been applied."""
        await self._released.wait()

    @property
    def _is_cut_off(self) -> bool:
        return len(self._silent_since) > len(self._heard_at)

    def _unanswered_seconds(self) -> float:
        # The monotonic clock stands still while a host is suspended.
        return max(monotonic() - self._answered_at[0], time() - self._answered_at[1])

    async def _run(self) -> None:
        while True:
            try:
                await self._poll()
                await self._pause()
            except AgentUnavailable, TimeoutExpired:
                self._needs_recovery = not self._released.is_set()
                await asyncio.sleep(RETRY_SECONDS)
            except Exception as error:  # noqa: BLE001 - or messages would wait forever
                self._released.set()
                if isinstance(error, DiscoError) and error.kind == CLOSED:
                    return
                self._report(error)
                await asyncio.sleep(POLL_SECONDS)

    async def _poll(self) -> None:
        await self._list_members()
        while self._needs_recovery:
            await self._recover()
        self._awaited.clear()
        self._released.set()

    async def _pause(self) -> None:
        await asyncio.sleep(POLL_SECONDS)
        for _ in range(len(self._heard_at) // MEMBERS_PER_POLL):
            if self._needs_recovery:
                return
            await self._disco.ping()
            self._take_answer()
            await asyncio.sleep(POLL_SECONDS)

    async def _recover(self) -> None:
        began, self._needs_recovery = monotonic(), False
        while monotonic() - began < PEERS_SECONDS_MAX:
            await self._list_members()
            self._awaited -= {node for node, at in self._heard_at.items() if at >= began}
            if not self._awaited:
                break
            await asyncio.sleep(RETRY_SECONDS)
        await asyncio.sleep(SYNC_SECONDS)
        await self._apply_logouts()
        self._take_answer()

    def _take_answer(self) -> None:
        seconds = self._unanswered_seconds()
        self._answered_at = monotonic(), time()
        if seconds > OUTAGE_SECONDS_MIN:
            self._end_outage(seconds)

    def _end_outage(self, seconds: float) -> None:
        if self._released.is_set():  # or a slow agent would prolong the hold without a bound
            self.interrupt()
        if seconds > OUTAGE_SECONDS_MAX:
            # Peers that return later must not close the sockets again.
            self._heard_at = dict.fromkeys(self._heard_at, monotonic())
            self._silent_since = dict.fromkeys(self._silent_since, monotonic())
            self._close_sockets()

    async def _list_members(self) -> None:
        members = await self._disco.members()
        self._take_answer()
        now = monotonic()
        heard_at = {it.node: now - it.heard_ms / 1000 for it in members if it.state == "alive"}
        if self._is_cut_off and not heard_at.keys().isdisjoint(self._silent_since):
            # The outage began when the silent nodes became the majority.
            half = (len(self._silent_since) + len(self._heard_at)) // 2
            self._end_outage(now - sorted(self._silent_since.values())[half])
        # A cut-off agent forgets its peers, and a restarted one does not know them.
        known = {it.node for it in members}
        if self._is_cut_off or not self._released.is_set():
            known.update(self._heard_at, self._silent_since)
        left = {it.node for it in members if it.state == "left"}
        since = self._silent_since | self._heard_at
        self._silent_since = {it: since.get(it, now) for it in known - left - heard_at.keys()}
        self._heard_at = heard_at
        self._awaited -= left
