"""The checkpoints of an agent that stores no presence events."""

import asyncio
from contextlib import closing

from discoagent.agent.events import log_store
from discoagent.agent.events.event_log import EventLog
from discoagent.core.effects import Emit
from discoagent.core.entry import Cause, Entry, Kind
from discoagent.store import database
from discoagent.store.rows import Bounds, StoredIncarnation
from tests.core.cluster import Cluster
from tests.core.vocabulary import record
from tests.loop_time import skip
from tests.store.stores import PATIENCE, begun

EVENTS = 20  # between checkpoints


class Bystander:
    def __init__(self, store):
        self._store, self._replica, self._ms = store, Cluster().bare("a", record=record()), 1
        self._events = EventLog(self._replica, lambda: self._ms, None)
        self._log = log_store.LogStore(
            life=StoredIncarnation(1, 1),
            event_log=self._events,
            store=store,
            former=(),
            shown=self._replica.everything,
            write_ahead=lambda: None,
            wall_ms=lambda: self._ms,
            loop=asyncio.get_running_loop(),
        )
        self._log.begin()

    async def checkpoints_after(self, seconds, kind):
        """Add entries, let time pass, and return the stored checkpoints."""
        for _ in range(EVENTS):
            entry = Entry(kind, "name", str(self._events.number), b"owner", b"body")
            effects = self._replica.put(entry, Cause("registered", b"", 1), 0.0)
            list(self._events.follow([it.event for it in effects if isinstance(it, Emit)]))
        self._log.write_soon()
        self._ms += seconds * 1000
        for _ in range(2):  # the timer of the write starts that of the checkpoint
            await skip(seconds / 2)
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
        assert self._store.flush(PATIENCE)
        return self._store.stored_logs()[1].checkpoints


def test_presence_causes_only_the_checkpoints_that_history_days_needs(tmp_path, monkeypatch):
    monkeypatch.setattr(log_store, "CHECKPOINT_EVENTS", EVENTS)
    monkeypatch.setattr(log_store, "CHECKPOINT_SHARE", 0)
    monkeypatch.setattr(log_store, "STORED_PRESENCE_BURST", 0)
    monkeypatch.setattr(database, "EVENTS_LEAST", 2 * EVENTS)
    monkeypatch.setattr(database, "EVENTS_SLACK", 1)

    async def run(store):
        agent = Bystander(store)
        for _ in range(4):
            assert await agent.checkpoints_after(10, Kind.PRESENCE) == [EVENTS]
        assert await agent.checkpoints_after(10, Kind.SERVICE) == [EVENTS, 5 * EVENTS]
        for _ in range(6):
            checkpoints = await agent.checkpoints_after(24 * 3600, Kind.PRESENCE)
            assert checkpoints
        assert checkpoints[0] > 5 * EVENTS

    with closing(begun(tmp_path, bounds=Bounds(days=1))) as store:
        asyncio.run(run(store))
