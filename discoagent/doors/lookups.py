"""Sends the lookups that a door has answered to the agent, which has the counts of the host."""

import asyncio
from collections.abc import Callable

from discoagent.aio import AsyncDisco
from discoagent.client.lookups import LookupBatch
from discoagent.errors import DiscoError, InvalidRequest
from discoagent.model.lookups import Via

APART_SECONDS = 1.0  # between two batches
REFUSED_SECONDS = 60.0  # after an agent has refused one


class LookupReports:
    """A batch, and the task that sends it. The task sleeps while nothing is counted."""

    def __init__(self, is_known: Callable[[str], bool]) -> None:
        self._is_due = asyncio.Event()
        self.batch = LookupBatch(is_known, self.wake)

    def wake(self) -> None:
        """Send what the agent lacks. Call it also when the agent is back."""
        self._is_due.set()

    async def run(self, disco: AsyncDisco, via: Via) -> None:
        """Report until this is cancelled. A batch is sent at most once, so none counts twice."""
        pool = disco._pool  # noqa: SLF001 - not for the users of the library
        reported_by: object = None  # the connection; the agent forgets the followers with it
        while True:
            await self._is_due.wait()
            self._is_due.clear()
            try:
                connection = await pool.connect()
                for call in self.batch.reports(via, is_first=connection is not reported_by):
                    await pool.ask(call)
                reported_by = connection
            except DiscoError as error:  # the door logs that the agent is away
                reported_by = None
                self.wake()
                if isinstance(error, InvalidRequest):
                    await asyncio.sleep(REFUSED_SECONDS)
            await asyncio.sleep(APART_SECONDS)
