"""Operations for presence servers and doors, which run only on asyncio. Not part of the public API.

These are functions because methods of the client, its watches or its handles would be public.
"""

# ruff: noqa: SLF001

from collections.abc import Collection, Iterator, Mapping
from contextlib import AsyncExitStack, suppress
from typing import Any

from discoagent.client._async.handles import AsyncTrack
from discoagent.client._async.registering import AsyncRegistrationMethods
from discoagent.client._async.watch import AsyncWatchBase
from discoagent.client.registration.meta_ids import new_meta_id
from discoagent.client.registration.succession import ENDS, begin_end
from discoagent.client.specs import MetaSpec
from discoagent.errors import DiscoError, NoInstance


def has_backlog(watch: AsyncWatchBase[Any]) -> bool:
    """Return whether a watch has unread events or replies. An empty `poll(0)` costs a timer."""
    stream = watch._stream
    return bool(watch._progress.ready or (stream is not None and stream.has_replies()))


def is_between_batches(watch: AsyncWatchBase[Any]) -> bool:
    """Return whether a watch has read a whole batch, and the next one has already arrived."""
    return not watch._progress.ready and has_backlog(watch)


def ready_events(watch: AsyncWatchBase[Any]) -> Iterator[Any]:
    """Take the rest of the batch whose first event was just read."""
    ready = watch._progress.ready
    while ready:
        yield ready.popleft()


async def track_or_draft(
    disco: AsyncRegistrationMethods, topic: str, key: str, meta: Mapping[str, Any]
) -> AsyncTrack:
    """Track a meta. If the agent does not answer, the keeper retries with the same id."""
    requests = disco._requests
    (made,) = await requests.track_or_draft(MetaSpec(topic, key, meta, id=new_meta_id()))
    if isinstance(made, DiscoError):
        raise made
    return AsyncTrack(requests, made)


def is_draft(track: AsyncTrack) -> bool:
    """Return whether a meta waits for the agent. Reading `ref` would unpack and keep its row."""
    return track._held.is_draft


async def close_tracks(
    disco: AsyncRegistrationMethods, tracks: Collection[AsyncTrack]
) -> set[AsyncTrack]:
    """Remove a client's metas in one pipeline, and return the tracks that are still open.

    The caller must `close` those: that handles drafts, concurrent calls and an absent agent, and
    raises the agent's error.
    """
    with suppress(DiscoError):
        await disco._requests.keeper.finish(lambda: _remove(disco, tracks))
    return {it for it in tracks if not it._held.closing}


async def _remove(disco: AsyncRegistrationMethods, tracks: Collection[AsyncTrack]) -> None:
    pool, keeper = disco._pool, disco._requests.keeper
    connection = await pool.connect()
    await connection.greeting(pool.timeout)  # tells whether the agent supports `owner`
    async with AsyncExitStack() as reservations:
        batch = []
        for held in (it._held for it in tracks):
            if not (held.is_draft or held.busy or held.closing):
                await reservations.enter_async_context(keeper.calling_for(held))
                if begin_end(held):
                    reservations.callback(ENDS.finish, held)
                    batch.append(held)
        outcomes, _ = await connection.exchange((it.end_call() for it in batch), pool.timeout)
        for held, outcome in zip(batch, outcomes, strict=True):
            if outcome.error is None or isinstance(outcome.error, NoInstance):
                keeper.drop(held)
