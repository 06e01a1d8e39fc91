"""The metas that one channel tracks."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple, Self

from discoagent.aio import AsyncTrack
from discoagent.api import rules
from discoagent.client._async.batches import is_draft, track_or_draft
from discoagent.errors import AgentUnavailable, NoInstance
from discoagent.phoenix.hub import Hub
from discoagent.phoenix.shared import RETRY_SECONDS


class Presence(NamedTuple):
    """A key with a meta."""

    key: str
    meta: Mapping[str, Any]

    @classmethod
    def checked(cls, key: object, meta: object) -> Self:
        """Return it if the agent would accept it, else raise InvalidRequest."""
        return cls(rules.topic(key, "key"), rules.json_meta(meta, "meta"))


class Metas:
    """The metas of a channel, by an id that is unique within it."""

    def __init__(self, hub: Hub, topic: str) -> None:
        self._hub = hub
        self._topic = topic
        self._tracks: dict[str, tuple[str, AsyncTrack]] = {}  # each with its key

    def __len__(self) -> int:
        return len(self._tracks)

    def __contains__(self, name: str) -> bool:
        return name in self._tracks

    def key(self, name: str) -> str | None:
        """Return the key of the meta with this id, or None."""
        return self._tracks[name][0] if name in self else None

    async def put(self, name: str, presence: Presence) -> None:
        """Add a meta, or replace that of this id. This waits while the agent is away."""
        key, meta = presence
        former_key, former = self._tracks.get(name, (None, None))
        if former is not None and former_key == key:
            with suppress(NoInstance):  # another process has removed it
                await self._update(former, meta)
                return
        async with self._hub.calls:
            track = await track_or_draft(self._hub.disco, self._topic, key, meta)
        try:
            await _confirmed(track)
        except BaseException:
            self._untrack([track])
            raise
        self._tracks[name] = key, track
        if former is not None:
            self._untrack([former])

    def remove(self, name: str) -> asyncio.Future[None] | None:
        """Begin to remove a meta, if there is one."""
        return self._untrack([self._tracks.pop(name)[1]]) if name in self else None

    def clear(self) -> asyncio.Future[None] | None:
        """Begin to remove all metas."""
        tracks, self._tracks = self._tracks, {}
        return self._untrack([track for _, track in tracks.values()])

    def _untrack(self, tracks: list[AsyncTrack]) -> asyncio.Future[None] | None:
        return self._hub.removals.add(self._topic, tracks)

    async def _update(self, track: AsyncTrack, meta: Mapping[str, Any]) -> None:
        while True:
            with suppress(AgentUnavailable):
                async with self._hub.calls:
                    await track.update(meta)
                    return
            await asyncio.sleep(RETRY_SECONDS)


async def _confirmed(track: AsyncTrack) -> None:
    """Wait until the agent has the meta. Raises its refusal."""
    while is_draft(track):
        if track.lost is not None:
            raise track.lost
        await asyncio.sleep(RETRY_SECONDS)
