"""A topic as all sockets of a server see it: one watch, its state, and its diffs.

State and diffs come from the same events, so a socket misses no change and gets none twice. Each
meta and each diff is encoded once, however many sockets get it.
"""

import asyncio
from collections.abc import Iterable
from typing import Protocol

from discoagent.aio import AsyncDisco, AsyncPresenceWatch
from discoagent.model.instance import Json
from discoagent.model.presence import TopicEvent
from discoagent.phoenix import frames
from discoagent.phoenix.shared import Failing, SharedStream, opened

DIFF_EVENTS_MAX = 200  # in one diff; then other tasks get their turn

Shown = dict[str, tuple[str, str]]  # by its ref, the key and the JSON of each meta


class Subscriber(Failing, Protocol):
    """A channel that has the state of a topic."""

    def send(self, frame: str) -> None:
        """Send a diff."""


class Topic(SharedStream[Subscriber]):
    """The metas of a topic. `run` updates them, and sends the diffs to `subscribers`."""

    noun = "watch"

    def __init__(self, disco: AsyncDisco, name: str) -> None:
        super().__init__(name)
        self._disco = disco
        self._metas: Shown = {}
        self._joins: Shown = {}  # of the next diff
        self._leaves: Shown = {}
        self._state: str | None = None
        self._synced = False

    def state(self) -> str:
        """Return the payload of `presence_state`, as of the last diff."""
        if self._state is None:
            self._state = frames.presences(self._metas.values())
        return self._state

    async def _follow(self) -> None:
        watch = await opened(lambda: self._disco.watch_presence(self.name, on_link=self._take_link))
        async with watch:
            async for event in watch:
                self.apply(await _burst(event, watch))
                await asyncio.sleep(0)

    def _take_link(self, up: bool) -> None:  # noqa: FBT001 - a callback
        if not up:
            self._current.clear()
        elif self._synced:
            self._current.set()

    def apply(self, events: Iterable[TopicEvent]) -> None:
        """Change the state, and send the changes in as few diffs as is safe."""
        for event in events:
            self._take(event)
        self._send_diff()

    def _take(self, event: TopicEvent) -> None:
        if event.kind == "synced":
            self._synced = True
            self._current.set()
        if event.key is None:
            return
        old, new = (it["ref"] if it else None for it in (event.before, event.meta))
        if old == new and event.before == event.meta:  # only its owner or lifetime has changed
            return
        # A client applies joins before leaves, and a meta returns from a split with the same ref.
        # So a ref may be in a diff only once.
        if old in self._joins or new in self._leaves:
            self._send_diff()
        self._state = None
        previous = None if old == new else old
        if previous in self._metas:
            self._leaves[previous] = self._metas.pop(previous)
        if new is not None and event.meta is not None:
            self._joins[new] = self._metas[new] = event.key, _encoded(event.meta, previous)

    def _send_diff(self) -> None:
        joins, leaves, self._joins, self._leaves = self._joins, self._leaves, {}, {}
        if self.subscribers and (joins or leaves):
            joined, left = frames.presences(joins.values()), frames.presences(leaves.values())
            payload = f'{{"joins":{joined},"leaves":{left}}}'
            frame = frames.push(None, self.name, "presence_diff", payload)
            for subscriber in self.subscribers:
                subscriber.send(frame)


async def _burst(first: TopicEvent, watch: AsyncPresenceWatch) -> list[TopicEvent]:
    """Return an event and those that have arrived with it."""
    events = [first]
    while len(events) < DIFF_EVENTS_MAX and (event := await watch.poll(0)) is not None:
        events.append(event)
    return events


def _encoded(meta: Json, previous: str | None) -> str:
    shown = dict(meta)
    shown["phx_ref"] = shown.pop("ref")
    if previous is not None:
        shown["phx_ref_prev"] = previous
    return frames.dump(shown)
