"""The event stream: passes each event to persistence, to the watches and to the event log."""

import asyncio
from collections.abc import Callable

from discoagent.agent.events.event_log import EventLog
from discoagent.agent.events.history_queries import HistoryQueries
from discoagent.agent.events.log_store import LogStore, continued
from discoagent.agent.events.resume import Resumer
from discoagent.agent.events.watches import Name, Watches
from discoagent.agent.host.lifetimes import Lifetimes
from discoagent.agent.local_api.queries import Queries
from discoagent.agent.stored.local_state import LocalState
from discoagent.agent.stored.persistence import Persistence
from discoagent.agent.stored.rows import clock_of
from discoagent.api.protocol import Streams
from discoagent.core.effects import EntryEvent
from discoagent.core.replica import Replica
from discoagent.store.recall import Recalled
from discoagent.store.rows import StoredEntry, StoredIncarnation
from discoagent.store.store import Store

STORE_SECONDS = 1.0  # for which a start waits until the store has the new incarnation


class EventStream:
    """The events of one incarnation. `persistence` stores this node's entries."""

    def __init__(
        self,
        *,
        loop: asyncio.AbstractEventLoop,
        replica: Replica,
        queries: Queries,
        lifetimes: Lifetimes,
        local_state: LocalState,
        send: Callable[[Name, bytes], bool],
        stream: Streams,
        store: Store,
        former: Recalled,
        wall_ms: Callable[[], int],
        days: int,
    ) -> None:
        """`send` and `stream` answer a watch; `former` has the data of the previous incarnation.

        `days`: older events are not returned.
        """
        self._me = replica.id.node
        self._own = replica.own
        self._store = store
        self._life = StoredIncarnation(replica.id.incarnation, wall_ms())
        self.persistence = Persistence(
            store=store,
            lifetimes=lifetimes,
            local_state=local_state,
            own=self._own,
            loop=loop,
            wall_ms=wall_ms,
        )
        continues = continued(former, self._me, clock_of(former.entries))
        self._event_log = EventLog(replica, wall_ms, continues)
        self._log_store = LogStore(
            life=self._life,
            event_log=self._event_log,
            store=store,
            former=former.incarnations,
            shown=replica.everything,
            write_ahead=self.persistence.write_ahead,
            wall_ms=wall_ms,
            loop=loop,
        )
        self.history = HistoryQueries(
            loop=loop,
            replica=replica,
            event_log=self._event_log,
            log_store=self._log_store,
            store=store,
            wall_ms=wall_ms,
            days=days,
            rows=queries.rows,
        )
        self.watches = Watches(
            loop=loop,
            send=send,
            stream=stream,
            shown=queries.shown,
            rows=queries.rows,
            event_log=self._event_log,
            resumer=Resumer(
                replica, self._event_log, self._log_store, queries.shown, wall_ms, rows=queries.rows
            ),
            wall_ms=wall_ms,
        )

    def open(self, kept: list[StoredEntry], incomplete_until: int) -> None:
        """Begin this incarnation in the store, with the entries restored from the previous one."""
        mark = self.persistence.begin(incomplete_until)
        self._store.begin(self._life, [mark, *kept], STORE_SECONDS)

    def begin(self) -> None:
        """Begin the event log, with the currently visible entries as its baseline."""
        self._log_store.begin()

    def caught_up(self) -> None:
        """Record that the agent knows everything again that its previous incarnation knew."""
        self._log_store.catch_up()
        self.watches.caught_up()

    def rewrite(self) -> None:
        """Write everything to the store again, after it could not be written."""
        self.persistence.rewrite(self._own)
        self._log_store.rewrite()

    @property
    def observed(self) -> bool:
        """False while entries of peers only become the log's baseline, and there is no watch."""
        return self._event_log.begun or bool(self.watches)

    def publish(self, events: list[EntryEvent]) -> None:
        """Persist, publish and log the events of one call of the replica."""
        for logged in self._event_log.follow(events):
            if logged.event.node == self._me:
                self.persistence.note(logged.event)
            self.watches.publish(logged)
        self._log_store.write_soon()

    def record_positions(self) -> None:
        """Record the nodes whose position has changed without an event."""
        if self._event_log.update_vector():
            self._log_store.write_soon()

    def incarnations(self) -> list[StoredIncarnation]:
        """Return the stored incarnations, including the current one."""
        return self._log_store.incarnations()

    def close(self) -> None:
        """Write and send everything that is left."""
        self.history.close()
        self._log_store.close()
        self.watches.close()
