"""Removes metas in batches, topic by topic, so that a mass leave causes few writes and diffs."""

import asyncio
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Collection, Coroutine
from dataclasses import dataclass
from typing import Any

from discoagent.aio import AsyncDisco, AsyncTrack
from discoagent.client._async.batches import close_tracks
from discoagent.errors import DiscoError
from discoagent.phoenix.faults import Faults
from discoagent.phoenix.shared import CLOSED
from discoagent.phoenix.topics import Topic, holding_diffs

BATCH_METAS = 64  # a batch of this size takes no further topic
BATCH_TOPIC_METAS_MAX = 256  # the rest of a larger topic waits behind the other topics


@dataclass(slots=True)
class _Request:
    """One call of `Removals.add`."""

    topic: str
    remaining: int
    done: asyncio.Future[None]

    def count_down(self) -> None:
        self.remaining -= 1
        if not self.remaining:
            self.done.set_result(None)


class Removals:
    """The queue of metas to remove. One batch is in flight while the next one accumulates."""

    def __init__(
        self,
        disco: AsyncDisco,
        faults: Faults,
        find_topic: Callable[[str], Topic | None],
        start_task: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
    ) -> None:
        self._disco = disco
        self._faults = faults
        self._find_topic = find_topic
        self._start_task = start_task
        self._queues = OrderedDict[str, deque[tuple[AsyncTrack, _Request]]]()
        self._worker: asyncio.Task[None] | None = None
        self._single_calls = asyncio.Semaphore(BATCH_METAS)

    def add(self, topic: str, tracks: Collection[AsyncTrack]) -> asyncio.Future[None] | None:
        """Remove metas in the background. Return a future for that, or None without metas."""
        if not tracks:
            return None
        request = _Request(topic, len(tracks), asyncio.get_running_loop().create_future())
        self._queues.setdefault(topic, deque()).extend((it, request) for it in tracks)
        if self._worker is None or self._worker.done():
            self._worker = self._start_task(self._run())
        return request.done

    async def _run(self) -> None:
        while batch := self._next_batch():
            sizes = Counter(it.topic for it in batch.values())
            topics = (self._find_topic(name) for name, size in sizes.items() if size > 1)
            # The agent sends an event after each request, and each would become a diff.
            with holding_diffs([it for it in topics if it is not None]):
                still_open = await close_tracks(self._disco, batch)
            for track, request in batch.items():
                if track in still_open:
                    self._start_task(self._close_single(track, request))
                else:
                    request.count_down()
            if still_open:
                await asyncio.sleep(0)  # a closed client fails without yielding

    def _next_batch(self) -> dict[AsyncTrack, _Request]:
        batch: dict[AsyncTrack, _Request] = {}
        while self._queues and len(batch) < BATCH_METAS:
            topic, queue = self._queues.popitem(last=False)
            batch.update(queue.popleft() for _ in range(min(len(queue), BATCH_TOPIC_METAS_MAX)))
            if queue:
                self._queues[topic] = queue
        return batch

    async def _close_single(self, track: AsyncTrack, request: _Request) -> None:
        try:
            async with self._single_calls:
                await track.close()  # if the agent is away, the client does it later
        except DiscoError as error:
            if error.kind != CLOSED:  # a closed client removes all its metas
                self._faults.meta_left(error)
        finally:
            request.count_down()
