"""The answer of `catalog/services`, kept up to date at a cost that each change alone decides."""

import asyncio
from collections import Counter
from collections.abc import Callable
from functools import lru_cache

from discoagent.consul.names import shown_name
from discoagent.doors.follower import Follower
from discoagent.doors.http.answers import dump, in_turns
from discoagent.doors.http.consul.blocking import Answer
from discoagent.doors.http.consul.lists import everything
from discoagent.model.instance import Event, Instance

Share = tuple[str, tuple[str, ...]]
"""What an instance adds to the list: a name and tags."""


@lru_cache(maxsize=1_024)
def _share(name: str, tags: tuple[str, ...]) -> Share:
    """Return one object for all instances with the same share."""
    return name, tags


class ServiceList:
    """The names and tags of the instances that fit a test."""

    def __init__(self, follower: Follower, fits: Callable[[Instance], bool]) -> None:
        self._follower, self._fits = follower, fits
        self._shares: dict[tuple[str, str, str], Share] = {}
        self._counts: dict[str, Counter[str | None]] = {}  # of each tag; under None, of instances
        self._changed = True  # since `_answer`
        self._answer = Answer(0, b"")
        self._read_for: int | None = None
        self._reading = asyncio.Lock()
        self.close = follower.subscribe(self._take)
        """Ends the updates."""

    async def answer(self, basis: int) -> Answer:
        """Return the list. It is read anew if `basis`, on which the test depends, has changed."""
        async with self._reading:
            if self._read_for != basis:
                async for it in in_turns(everything(self._follower)):
                    self._put(it, self._follower.instance(it.service, it.id, it.node))
                self._read_for = basis
        if self._changed:
            self._changed = False
            tags = {name: sorted(filter(None, it)) for name, it in sorted(self._counts.items())}
            if (body := dump(tags) + b"\n") != self._answer.body:
                self._answer = Answer(self._follower.index, body)
        return self._answer

    def _take(self, event: Event) -> None:
        if (about := event.instance or event.before) is not None:
            self._put(about, event.instance)

    def _put(self, about: Instance, now: Instance | None) -> None:
        key = about.service, about.id, about.node
        former = self._shares.pop(key, None)
        if now is not None and self._fits(now):
            share = self._shares[key] = _share(shown_name(now), now.tags)
            self._count(share, 1)
        if former is not None:
            self._count(former, -1)

    def _count(self, share: Share, step: int) -> None:
        name, tags = share
        counts = self._counts.setdefault(name, Counter())
        for tag in (None, *tags):
            self._changed |= tag not in counts
            counts[tag] += step
            if not counts[tag]:
                del counts[tag]
                self._changed = True
        if not counts:
            del self._counts[name]
