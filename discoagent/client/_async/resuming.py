"""The order in which the watches and listeners of a client resume after a restart of the agent.

They share one connection. If thousands sent their requests at once, other calls would wait behind
them, and the agent would close the connection because its answers are not read in time. Blocking
watches need no order: each has a connection and a reader of its own.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Hashable
from typing import Any
from weakref import WeakValueDictionary

from discoagent.client._sync.connection import pause_before
from discoagent.client.reports import watch_outage
from discoagent.client.watching.keys import LOGOUT_TOPIC
from discoagent.client.watching.view import Progress, WatchProgress

SLOTS_MAX = 64  # unanswered requests of one queue
REMOTE_SLOT_SECONDS = 1.0  # an unreachable datacenter does not answer at all

Slot = asyncio.Future[None]


class ResumeQueue:
    """The watches of one kind that have lost the agent. `slot_seconds`: the longest slot, or None.

    While the agent is away, one of them at a time tries to reach it. The others have no timer.
    """

    def __init__(self, noun: str, slot_seconds: float | None) -> None:
        self.loop = asyncio.get_running_loop()
        self.outage = watch_outage(noun)
        self.slot_seconds = slot_seconds
        self._waiting = OrderedDict[Slot, float]()  # with the time at which its watch was made
        self._running: set[Slot] = set()
        self._failures = 0
        self._is_paused = False

    def ask(self, made_at: float) -> Slot:
        """Return a future that is done when its slot begins. You must call `end` in any case."""
        slot = self.loop.create_future()
        self._waiting[slot] = made_at
        self._admit()
        return slot

    def is_running(self, slot: Slot) -> bool:
        """Return whether a slot has begun, and not ended."""
        return slot in self._running

    def end(self, slot: Slot) -> None:
        """End a slot, or the wait for it."""
        if self.loop.is_closed():  # none of its tasks will run again
            return
        self._waiting.pop(slot, None)
        self._running.discard(slot)
        if not slot.done():
            slot.set_result(None)
        self._admit()

    def back_off(self) -> None:
        """Pause after a failed attempt, and then begin only one slot at a time."""
        if not self._is_paused:
            self._is_paused = True
            self.loop.call_later(pause_before(self._failures), self._end_pause)
            self._failures += 1

    def mark_reachable(self) -> None:
        """End the outage, because the agent has answered."""
        self.outage.end()
        if self._failures:
            self._failures = 0
            # The oldest first, so that the watch and the listener of a topic resume together.
            self._waiting = OrderedDict(sorted(self._waiting.items(), key=lambda it: it[1]))
            self._admit()

    def _end_pause(self) -> None:
        self._is_paused = False
        self._admit()

    def _admit(self) -> None:
        most = 0 if self._is_paused else 1 if self._failures else SLOTS_MAX
        while self._waiting and len(self._running) < most:
            slot, _ = self._waiting.popitem(last=False)
            if not slot.cancelled():
                self._running.add(slot)
                slot.set_result(None)


class ResumeQueues:
    """The queues of one client. Each lasts while a watch uses it."""

    def __init__(self) -> None:
        self._queues = WeakValueDictionary[Hashable, ResumeQueue]()

    def queue_for(self, progress: Progress[Any]) -> ResumeQueue:
        """Return the queue for such watches in the running loop.

        Each datacenter has its own, because it may be unreachable. So have listeners, which must
        resume before the agent drops their messages. Services and logouts must not wait behind many
        topics.
        """
        asked = progress.arguments if isinstance(progress, WatchProgress) else {}
        dc, services, topics = map(asked.get, ("dc", "services", "topics"))
        kind = progress.noun, repr(dc), services is None, topics == [LOGOUT_TOPIC]
        key = asyncio.get_running_loop(), kind
        if (queue := self._queues.get(key)) is None:
            slot_seconds = None if dc is None else REMOTE_SLOT_SECONDS
            queue = self._queues[key] = ResumeQueue(progress.noun, slot_seconds)
        return queue
