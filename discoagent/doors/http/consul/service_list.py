"""The answer of `catalog/services`, kept up to date at a cost that each change alone decides.

Its index also rises when an instance comes, goes, or gets another address or port. The body does
not show that, but Spring Cloud Consul and others look for instances only after a new index.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator

from discoagent.consul import addresses
from discoagent.consul.names import shown_name
from discoagent.doors.http.answers import dump
from discoagent.doors.http.consul.blocking import Answer
from discoagent.doors.http.consul.source import Source
from discoagent.model.instance import Event, Instance
from discoagent.system.slices import in_slices


class ServiceList:
    """The names and tags of the instances that fit a test."""

    def __init__(self, source: Source, fits: Callable[[Instance], bool]) -> None:
        self._source, self._fits = source, fits
        self._unread: set[str] = set()
        self._counts: dict[str, Counter[str | None]] = {}  # of each tag; under None, of instances
        self._changed = True  # since `_answer`
        self._places = 0  # the sum of a hash for each instance and its address
        self._answer = Answer(0, b"")
        self._read_for: int | None = None
        self._reading = asyncio.Lock()
        self.close = source.subscribe(self._take)
        """Ends the updates."""

    async def answer(self, basis: int) -> Answer:
        """Return the list. It is read anew if `basis`, on which the test depends, has changed."""
        async with self._reading:
            if self._read_for != basis:
                self._read_for = None  # until the end, because the request may be cancelled
                await self._read()
                self._read_for = basis
        body = self._answer.body
        if self._changed:
            self._changed = False
            tags = {name: sorted(filter(None, it)) for name, it in sorted(self._counts.items())}
            body = dump(tags) + b"\n"
        if (self._places, body) != (self._answer.unshown, self._answer.body):
            self._answer = Answer(self._source.index, body, unshown=self._places)
        return self._answer

    async def _read(self) -> None:
        """Count all instances in turns. Changes count from the moment that a service is taken."""
        self._counts.clear()
        self._changed, self._places = True, 0
        names = self._source.names()
        self._unread = set(names)

        def taken() -> Iterator[Instance]:
            for name in names:
                self._unread.remove(name)
                yield from self._source.instances(name)

        async for it in in_slices(taken()):
            self._count(it, 1)
        self._unread = set()  # an emptied set keeps its memory

    def _take(self, event: Event) -> None:
        for it, step in ((event.instance, 1), (event.before, -1)):
            if it is not None and it.service not in self._unread:
                self._count(it, step)

    def _count(self, instance: Instance, step: int) -> None:
        if not self._fits(instance):
            return
        name = shown_name(instance)
        place = name, instance.id, instance.node, addresses.shown(instance), instance.port
        # The hash of a tuple is nearly additive, so that two changes could cancel each other.
        self._places += step * hash(repr(place))
        counts = self._counts.setdefault(name, Counter())
        for tag in (None, *instance.tags):
            self._changed |= tag not in counts
            counts[tag] += step
            if not counts[tag]:
                del counts[tag]
                self._changed = True
        if not counts:
            del self._counts[name]
