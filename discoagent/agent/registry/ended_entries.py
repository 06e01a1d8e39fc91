"""Removes the entries of ended processes in slices.

Removing thousands at once would stall the event loop. It would also overflow the ring before the
next push, so that peers would lose the causes.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import islice

from discoagent.agent.registry.entries import Entries
from discoagent.core.entry import Entry, Key, Kind
from discoagent.core.replica import Replica

SLICE_ENTRIES = 250  # removed in one turn of the event loop
UNPUSHED_MAX = 2 * SLICE_ENTRIES  # further slices wait for the push
PUSH_POLL_SECONDS = 0.005


class EndedEntries:
    """The entries that await their removal. Processes take turns, so a small one hardly waits."""

    def __init__(self, loop: asyncio.AbstractEventLoop, entries: Entries, replica: Replica) -> None:
        self._loop = loop
        self._entries = entries
        self._replica = replica
        self._queue: deque[tuple[Iterator[Key], str]] = deque()
        self._budget = SLICE_ENTRIES  # what is left of this turn's slice
        self._next_turn: asyncio.Handle | None = None

    def remove(self, keys: Sequence[Key], cause: str) -> None:
        """Remove the entries of one process: its instances first, and a slice of them at once."""
        instances = [key for key in keys if key[0] is not Kind.PRESENCE]
        metas = [key for key in keys if key[0] is Kind.PRESENCE]
        self._entries.ended(instances[:SLICE_ENTRIES], cause)
        if others := instances[SLICE_ENTRIES:] + metas:
            self._queue.append((iter(others), cause))
            if len(instances) >= SLICE_ENTRIES:
                self._budget = 0
            self._remove_slice()

    def running_test(self) -> Callable[[Entry], bool] | None:
        """Return a test that the entries in the queue fail; None if it is empty."""
        return self._entries.owner_is_running if self._queue else None

    def close(self) -> None:
        """Drop the queue. The next start finds that these processes have ended."""
        self._queue.clear()
        if self._next_turn is not None:
            self._next_turn.cancel()

    def _remove_slice(self) -> None:
        while self._queue and self._budget:
            remaining, cause = self._queue.popleft()
            keys = list(islice(remaining, self._budget))
            self._budget -= len(keys)
            if not self._budget:
                self._queue.append((remaining, cause))
            self._entries.ended(list(filter(self._is_orphan, keys)), cause)
        if self._next_turn is None:
            self._next_turn = self._loop.call_soon(self._begin_turn)

    def _begin_turn(self) -> None:
        if self._queue and self._replica.unpushed >= UNPUSHED_MAX:
            self._next_turn = self._loop.call_later(PUSH_POLL_SECONDS, self._begin_turn)
            return
        self._next_turn, self._budget = None, SLICE_ENTRIES
        if self._queue:
            self._remove_slice()

    def _is_orphan(self, key: Key) -> bool:
        """Return False if the entry is gone, or a successor has one with the same id."""
        entry = self._entries.get(key)
        return entry is not None and not self._entries.owner_is_running(entry)
