"""Sends the lookups that a door has answered to the agent, which has the counts of the host."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from discoagent.aio import AsyncDisco
from discoagent.client.lookups import LookupBatch
from discoagent.errors import DiscoError, InvalidRequest
from discoagent.model.lookups import Via

APART_SECONDS = 1.0  # between two batches
REFUSED_SECONDS = 60.0  # after an agent has refused one
LAST_SECONDS = 0.25  # for the last one, by which a stop is delayed


class LookupReports:
    """A batch, and the task that sends it. The task sleeps while nothing is counted."""

    def __init__(self, is_known: Callable[[str], bool]) -> None:
        self._is_due = asyncio.Event()
        self.batch = LookupBatch(is_known, self.wake)
        self._reported_by: object = None  # the connection; the agent forgets the followers with it

    def wake(self) -> None:
        """Send what the agent lacks. Call it also when the agent is back."""
        self._is_due.set()

    async def run(self, disco: AsyncDisco, via: Via) -> None:
        """Report until this is cancelled."""
        while True:
            await self._is_due.wait()
            try:
                await self._send(disco, via)
            except DiscoError as error:  # the door logs that the agent is away
                self._reported_by = None
                self.wake()
                if isinstance(error, InvalidRequest):
                    await asyncio.sleep(REFUSED_SECONDS)
            await asyncio.sleep(APART_SECONDS)

    async def send_rest(self, disco: AsyncDisco, via: Via) -> None:
        """Send the last counts of a door that stops, unless its agent is away."""
        if self._is_due.is_set() and self._reported_by is not None:
            with suppress(DiscoError, TimeoutError):
                await asyncio.wait_for(self._send(disco, via), LAST_SECONDS)

    async def _send(self, disco: AsyncDisco, via: Via) -> None:
        """Send a batch at most once, so that nothing counts twice."""
        self._is_due.clear()
        pool = disco._pool  # noqa: SLF001 - not for the users of the library
        connection = await pool.connect()
        is_first, self._reported_by = connection is not self._reported_by, connection
        for call in self.batch.reports(via, is_first=is_first):
            await pool.ask(call)
