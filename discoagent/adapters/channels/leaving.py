"""A process that closes its layer passes its unread jobs to other readers."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress

from discoagent.adapters.channels.jobs import Jobs
from discoagent.adapters.channels.mailboxes import Mailboxes
from discoagent.adapters.messaging.sending import outcome_of
from discoagent.client.reports import new_troubles
from discoagent.errors import DiscoError

LATE_JOB_SECONDS = 0.1  # for a sender that chose this reader just before it left
PASS_ON_SECONDS = 5.0


async def pass_on_jobs(
    mailboxes: Mailboxes, jobs: Jobs, stop_reading: Callable[[], Awaitable[None]]
) -> None:
    """Stop being a reader, pass on jobs until no more arrive, and log those that nobody took.

    Their `expiry` starts again at the new reader. This takes from LATE_JOB_SECONDS to
    PASS_ON_SECONDS.
    """
    unread: Counter[str] = Counter()
    passed: list[tuple[str, Future[bool]]] = []
    try:
        with suppress(TimeoutError, DiscoError):
            async with asyncio.timeout(PASS_ON_SECONDS):
                await stop_reading()
                await asyncio.sleep(LATE_JOB_SECONDS)
                while batch := mailboxes.pop_jobs():
                    unread.update(channel for channel, _ in batch)
                    for channel, body in batch:
                        passed.append((channel, jobs.submit(channel, body, may_store=False)))
                    for _, taken in passed[-len(batch) :]:
                        await outcome_of(taken)
                    await asyncio.sleep(LATE_JOB_SECONDS)
    finally:  # also if the caller is cancelled
        unread.update(channel for channel, _ in mailboxes.pop_jobs())
        _report(unread - Counter(channel for channel, taken in passed if _was_sent(taken)))


def _was_sent(taken: Future[bool]) -> bool:
    return taken.done() and taken.exception() is None and taken.result()


def _report(lost: Counter[str]) -> None:
    troubles = new_troubles()
    for channel, count in lost.items():
        text = f"closed with {count} unread messages for channel {channel}, which no reader took"
        troubles.report(channel, text, "start the next worker first")
