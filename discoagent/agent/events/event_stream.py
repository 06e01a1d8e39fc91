"""The event stream: passes each event to persistence, to the watches and to the event log."""

from discoagent.agent.context import Context
from discoagent.agent.events.event_log import EventLog
from discoagent.agent.events.history_queries import HistoryQueries
from discoagent.agent.events.idle_watches import IdleWatches
from discoagent.agent.events.log_store import LogStore, continued
from discoagent.agent.events.resume import Resumer
from discoagent.agent.events.watches import Watches
from discoagent.agent.registry.local_registry import LocalRegistry
from discoagent.agent.stored.migration import may_be_published_otherwise
from discoagent.agent.stored.persistence import Persistence
from discoagent.agent.stored.rows import clock_of
from discoagent.agent.stored.traffic import has_unapplied_rules
from discoagent.api.rules import WAIT_MS_MAX
from discoagent.core.effects import EntryEvent
from discoagent.store.rows import StoredEntry, StoredIncarnation

STORE_SECONDS = 1.0  # for which a start waits until the store has the new incarnation


class EventStream:
    """The events of one incarnation. `persistence` stores this node's entries."""

    def __init__(self, context: Context, registry: LocalRegistry) -> None:
        """Build this before any other part that subscribes to events or waits for readiness."""
        loop, queries, store, former = context.loop, context.queries, context.store, context.former
        replica, wall_ms = context.driver.replica, context.driver.wall_ms
        self._me = replica.id.node
        self._own = replica.own
        self._store = store
        self._life = StoredIncarnation(replica.id.incarnation, wall_ms())
        self.persistence = Persistence(
            store=store,
            lifetimes=registry.lifetimes,
            local_state=registry.local_state,
            own=self._own,
            loop=loop,
            wall_ms=wall_ms,
        )
        rows = former.entries
        has_other_rules = has_unapplied_rules(rows, context.cluster_mark)
        has_silent_changes = has_other_rules or may_be_published_otherwise(rows)
        clock = None if has_silent_changes else clock_of(rows)
        continues = continued(former, self._me, clock)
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
            days=context.config.history.days,
            rows=queries.rows,
        )
        resumer = Resumer(
            replica, self._event_log, self._log_store, queries.shown, wall_ms, rows=queries.rows
        )
        self.watches = Watches(
            loop=loop,
            send=context.socket.send,
            stream=context.socket.stream,
            shown=queries.shown,
            rows=queries.rows,
            event_log=self._event_log,
            resumer=resumer,
            wall_ms=wall_ms,
        )
        self.idle_watches = IdleWatches(context, self.watches, self._event_log, resumer)
        context.driver.publish_to(self.publish)
        context.readiness.wait(WAIT_MS_MAX, self.begin)  # before any query
        context.server.add(self.history.handlers(context.server))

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
        return self._event_log.begun or bool(self.watches or self.idle_watches)

    @property
    def count(self) -> int:
        """The number of events in this incarnation, of instances and of presence."""
        return self._event_log.number

    def publish(self, events: list[EntryEvent]) -> None:
        """Persist, publish and log the events of one call of the replica."""
        for logged in self._event_log.follow(events):
            if logged.event.node == self._me:
                self.persistence.note(logged.event)
            self.idle_watches.activate(logged.event)
            self.watches.publish(logged)
        self._log_store.write_soon()

    def tick(self) -> None:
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
