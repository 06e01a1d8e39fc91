"""The metas that one channel tracks."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple, Self, TypeVar

from discoagent.aio import AsyncTrack
from discoagent.api import rules
from discoagent.errors import AgentUnavailable, NoInstance
from discoagent.phoenix.hub import Hub
from discoagent.phoenix.shared import RETRY_SECONDS

T = TypeVar("T")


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
                await self._call(lambda: former.update(meta))
                return
        track = await self._call(lambda: self._hub.disco.track(self._topic, key, meta))
        try:
            if self._hub.has_drafts:  # a handle keeps what `ref` has unpacked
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

    async def _call(self, call: Callable[[], Awaitable[T]]) -> T:
        while True:
            with suppress(AgentUnavailable):
                async with self._hub.calls:
                    return await call()
            await asyncio.sleep(RETRY_SECONDS)


async def _confirmed(track: AsyncTrack) -> str:
    """Wait until the agent has the meta, and return its ref."""
    while track.lost is None:
        with suppress(AgentUnavailable):
            return track.ref
        await asyncio.sleep(RETRY_SECONDS)
    raise track.lost
