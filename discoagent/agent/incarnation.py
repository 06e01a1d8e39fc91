"""One incarnation of the agent: its parts, their connections, and its end.

`_wire` registers the handler for each effect.
"""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Collection, Coroutine
from dataclasses import asdict, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from discoagent import __version__
from discoagent.agent.api_server import ApiServer
from discoagent.agent.broadcast.messaging import Messaging
from discoagent.agent.driver import Clock, Driver
from discoagent.agent.events.event_stream import EventStream
from discoagent.agent.findings import Finding
from discoagent.agent.host import credentials
from discoagent.agent.host.access import Privileges
from discoagent.agent.host.threads import Workers
from discoagent.agent.host.user_names import UserNames
from discoagent.agent.keys.keyring import Keyring
from discoagent.agent.keys.rotation import SEND_AGAIN, ClusterKeys, shown
from discoagent.agent.local_api import operations
from discoagent.agent.local_api.connections import LocalSocket
from discoagent.agent.local_api.queries import Queries
from discoagent.agent.local_api.rows import RowFormat
from discoagent.agent.operator.doctor import Doctor
from discoagent.agent.operator.operator import Operator
from discoagent.agent.operator.status import AgentStatus
from discoagent.agent.peers import payload_validation
from discoagent.agent.peers.discovery import Discovery
from discoagent.agent.peers.drop_log import DropLog
from discoagent.agent.peers.key_refusals import KeyRefusals
from discoagent.agent.peers.known_peers import KnownPeers, last_present
from discoagent.agent.peers.own_address import OwnAddress
from discoagent.agent.peers.reachability import AddressChanged, Reachability
from discoagent.agent.peers.replication_wait import ReplicationWait
from discoagent.agent.peers.seeds import JoinOutcome
from discoagent.agent.peers.stalls import Stalls
from discoagent.agent.peers.transfers import Transfers
from discoagent.agent.recovery.merging import merged
from discoagent.agent.recovery.restore import restore
from discoagent.agent.recovery.settling import Settling
from discoagent.agent.registry.local_registry import LocalRegistry
from discoagent.agent.registry.service_files import Reloads
from discoagent.agent.remote.datacenters import Datacenters
from discoagent.agent.stored.interim import Interim
from discoagent.api.rules import WAIT_MS_MAX
from discoagent.api.socket_path import daemon_path
from discoagent.config.config import Config
from discoagent.core.effects import (
    Answer,
    Broadcast,
    Connect,
    Dial,
    Disconnect,
    Emit,
    EntryEvent,
    Greeted,
    HelloRefused,
    IncarnationTooLow,
    NameConflict,
    Probed,
    Redial,
    ReportedDown,
    SeenBy,
    Send,
    StateChanged,
)
from discoagent.core.entry import BROADCASTS, GATEWAY, Cause, CauseWord, MemberRecord, ReplicaId
from discoagent.core.messages import DeltaMessage, Envelope, Hello, Parting, SyncRequest
from discoagent.core.replica import Replica
from discoagent.core.timing import TICK
from discoagent.endpoints import Endpoint
from discoagent.errors import Conflict, DiscoError
from discoagent.mesh.curve import KeyRefusal, Keys
from discoagent.mesh.transport import Transport
from discoagent.store.recall import Recalled
from discoagent.store.store import Store
from discoagent.system.late_reads import guarded
from discoagent.system.memory import return_free_memory
from discoagent.wire.fields import WireError

if TYPE_CHECKING:
    from discoagent.agent.join.sources import Sources

TICK_MIN = 0.01
UNACCEPTED_MAX = 128  # waiting connections, beyond which a start lets them in first
TRIM_CHUNKS = 8  # of syncs, after which much of the heap may be free

_log = logging.getLogger("discoagent")


class StateFound:
    """The stored state, which the start could not read, is available."""


Succession = IncarnationTooLow | AddressChanged | StateFound


class Incarnation:
    """All parts of one incarnation. `ended`: None, or the reason for starting another one."""

    _sources: "Sources | None" = None  # until `join` has one
    _chunks_at_trim = 0

    def __init__(
        self,
        config: Config,
        clock: Clock,
        incarnation: int,
        *,
        bind: Endpoint,
        address: OwnAddress,
        store: Store,
        former: Recalled,
        interim: Interim | None,
        reload: Reloads,
        next_start: Callable[[], Awaitable[Collection[Finding]]],
        keyring: Keyring,
        may_rise: Callable[[], bool],
    ) -> None:
        """Open the local socket and the ports; `address` is the one at which peers reach us.

        `former` has the data of the previous incarnation; `start` empties its `entries`. `may_rise`
        returns whether peers may make this agent begin another one now. `next_start` judges the
        files for `doctor`. `interim` gets the requests while the stored state is unread. Raises
        DiscoError if something is not available.
        """
        self._config, self._store, self._former = config, store, former
        self._keyring, self._may_rise, self._address = keyring, may_rise, address
        self._clock, self.now, self._began = clock, clock.now, clock.now()
        self._loop = asyncio.get_running_loop()
        self._workers = Workers(self._loop)
        self.privileges = Privileges(os.geteuid(), config.policy, UserNames(self._workers))
        self.ended: asyncio.Future[Succession | None]
        self.ended = self._loop.create_future()
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._id = ReplicaId(config.node, incarnation)
        self._socket = LocalSocket(
            daemon_path(config.socket), mode=config.socket_mode, group=config.socket_group
        )
        try:
            self._transport = self._open_transport(bind)
        except BaseException:
            self._socket.close()
            raise
        self.bound = self._transport.bound
        self._boot = credentials.boot_id()
        self._driver = Driver(self._new_replica(address.choice.host), clock)
        self._replica = self._driver.replica
        self._messaging = Messaging(self._driver, self._socket, self.privileges, store.directory)
        self._queries = Queries(
            self._driver,
            keyring.node_key,
            self._transport.round_trips,
            RowFormat(config.datacenter),
        )
        self.registry = self._new_registry(reload, interim)
        self._events = EventStream(
            loop=self._loop,
            replica=self._replica,
            queries=self._queries,
            lifetimes=self.registry.lifetimes,
            local_state=self.registry.local_state,
            send=self._socket.send,
            stream=self._socket.stream,
            store=store,
            former=former,
            wall_ms=clock.wall_ms,
            days=config.history.days,
        )
        self.persistence, self._watches = self._events.persistence, self._events.watches
        self._settling = Settling(
            driver=self._driver,
            persistence=self.persistence,
            store=store,
            former=former,
            before=self.registry.instances.settle,
        )
        self._discovery = Discovery(
            loop=self._loop,
            driver=self._driver,
            former=former.peers,
            ready_line=f"ready node={config.node} socket={self._socket.path} bind={self.bound}",
            caught_up=self._caught_up,
            accepted=self._transport.accepted,
            host_answered=self._host_answered,
        )
        self._discovery.readiness.wait(WAIT_MS_MAX, self._events.begin)  # before any query
        self._known_peers = KnownPeers(
            driver=self._driver,
            store=store,
            stored=former.peers,
            awaited=self._discovery.awaited,
            is_seed=self._discovery.is_seed,
            spawn=self.spawn,
        )
        self._reachability = Reachability(
            driver=self._driver,
            address=address,
            former=last_present(former.peers),
            advertise=config.advertise,
            spawn=self.spawn,
            changed=self._begin_another,
        )
        self._stalls = Stalls(self._replica, now=self.now, measure=self._transport.traffic)
        self._datacenters = self._new_datacenters()
        self.status = self._new_status()
        self._operator = Operator(
            loop=self._loop,
            privileges=self.privileges,
            driver=self._driver,
            doctor=self._new_doctor(next_start),
            send_here=self._socket.send,
            is_connected=self._socket.is_connected,
            spawn=self.spawn,
            settings=self._settings,
        )
        self._replication = ReplicationWait(loop=self._loop, driver=self._driver)
        self._cluster_keys = ClusterKeys(
            driver=self._driver,
            keyring=keyring,
            privileges=self.privileges,
            use=self._use_keys,
        )
        self._wire()
        self._server = self._new_server()

    def _wire(self) -> None:
        """Register the handlers for the effects of the replica."""
        driver, transport = self._driver, self._transport
        counters = (self._replica.counters, transport.counters)
        self._drop_log = DropLog(counters, self._config.limits, self.now)
        former = {peer.endpoint for peer in self._former.peers}
        self._key_refusals = KeyRefusals(driver, lambda: self._keyring.keys, former)
        self._transfers = Transfers(driver, self._discovery.readiness, transport.arriving)
        driver.publish_to(self._events.publish)
        if self.registry.local_state.interim is not None:
            driver.publish_to(self._note_in_interim)
        driver.on(Send, lambda effect: transport.send(effect.endpoints, effect.message))
        driver.on(Answer, lambda effect: transport.answer(effect.to, effect.message))
        driver.on(Broadcast, lambda effect: transport.broadcast(effect.message))
        driver.on(Connect, lambda effect: transport.connect(effect.endpoint))
        driver.on(Redial, lambda effect: transport.redial(effect.endpoint))
        driver.on(Disconnect, lambda effect: transport.disconnect(effect.endpoint))
        driver.on(Dial, lambda effect: self.spawn(self._dial(effect.endpoint)))
        driver.on(Greeted, self._discovery.greeted)
        driver.on(Greeted, self._settling.greeted)
        driver.on(Greeted, self._known_peers.greeted)
        driver.log.takes_refusal = self._known_peers.takes_hello_refusal
        driver.on(HelloRefused, self._discovery.refused)
        driver.on(Probed, self._operator.doctor.probed)
        driver.on(SeenBy, self._replication.answered)
        driver.on(StateChanged, self._known_peers.changed)
        driver.on(StateChanged, lambda _: self._discovery.peers_changed())
        driver.on(NameConflict, self._end_for_namesake)
        driver.on(IncarnationTooLow, self._rise)
        driver.on(ReportedDown, self._reachability.reported)
        driver.at_end_of_turn(self._discovery.update_readiness)
        driver.start(self.persistence)

    def _note_in_interim(self, events: list[EntryEvent]) -> None:
        if (interim := self.registry.local_state.interim) is not None:
            interim.note(self._id, events)

    def _caught_up(self) -> None:
        self._events.caught_up()
        self._messaging.caught_up()

    def _drop_watches(self, name: bytes) -> None:
        self._watches.drop(name)
        self._operator.monitors.drop(name)
        if (broadcasts := self._messaging.running) is not None:
            broadcasts.streams.drop(name)

    def _open_transport(self, bind: Endpoint) -> Transport:
        return Transport(
            replica=self._id,
            cluster=self._config.cluster,
            bind=str(bind),
            on_envelope=self._on_envelope,
            on_link=self._on_link,
            on_nonsense=self._on_nonsense,
            on_refused=self._on_key_refused,
            on_key=self._keyring.accepted,
            on_admitted=self._on_admitted,
            keys=self._keyring.keys,
            wall_ms=self._clock.wall_ms,
            check=payload_validation.check,
            messages_per_second=self._config.limits.node_messages,
        )

    def _new_replica(self, host: str) -> Replica:
        at = self._config.advertise or str(Endpoint(host, self.bound.port))
        record = self._configured(MemberRecord(at, __version__, boot=self._boot))
        return Replica(
            node=self._id.node,
            incarnation=self._id.incarnation,
            cluster=self._config.cluster,
            record=shown(record, self._keyring),
            timing=self._config.timing,
            budgets=self._config.limits,
            now=self.now(),
            wall_us=self._clock.wall_us(),
            key=self._keyring.node_key,
        )

    def _configured(self, record: MemberRecord) -> MemberRecord:
        features: tuple[str, ...] = (GATEWAY,) if self._config.gateway else ()
        features += (BROADCASTS,) if BROADCASTS in record.features else ()
        return replace(record, labels=dict(self._config.labels), features=features)

    def _new_registry(self, reload: Reloads, interim: Interim | None) -> LocalRegistry:
        registry = LocalRegistry(
            loop=self._loop,
            driver=self._driver,
            queries=self._queries,
            uid=os.geteuid(),
            privileges=self.privileges,
            boot=self._boot,
            socket=self._socket.path,
            services_dir=self._config.services_dir,
            reload=reload,
            adopts=True,
        )
        registry.local_state.interim = interim
        return registry

    def _new_datacenters(self) -> Datacenters:
        return Datacenters(
            self._config,
            driver=self._driver,
            readiness=self._discovery.readiness,
            queries=self._queries,
            watches=self._watches,
            at_once=self._socket.serve_after,
        )

    def _new_doctor(self, next_start: Callable[[], Awaitable[Collection[Finding]]]) -> Doctor:
        return Doctor(
            privileges=self.privileges,
            driver=self._driver,
            status=self.status,
            store=self._store,
            services=self.registry.services,
            drained_earlier=self.registry.maintenance.drained_earlier,
            doors=self._config.find_doors,
            warnings=lambda: self._config.warnings,
            datacenters=self._datacenters.examine,
            sources=lambda: self._sources.examine() if self._sources else (),
            bad_paths=self._stalls.behind_bad_path,
            next_start=next_start,
        )

    def _new_status(self) -> AgentStatus:
        return AgentStatus(
            driver=self._driver,
            queries=self._queries,
            readiness=self._discovery.readiness,
            reported_down_by=lambda: self._reachability.reported_by,
            bound=str(self.bound),
            socket=self._socket.path,
            keys=lambda: self._keyring.keys.cluster,
            store=self._store,
            counters={
                "local": self._socket.counters,
                "mesh": self._transport.counters,
                "received": self._driver.received,
                "replica": self._replica.counters,
                "remote": self._datacenters.counters,
                "broadcast": self._messaging.counters,
            },
            hide_after=lambda: self._config.remote.hide_after,
            sources=lambda: self._sources.reports() if self._sources else [],
            datacenter=self._config.datacenter,
        )

    def _new_server(self) -> ApiServer:
        server = ApiServer(
            agent=self,
            send=self._socket.send,
            stream=self._socket.stream,
            answer_change=self._answer_when_durable,
            readiness=self._discovery.readiness,
            queries=self._queries,
            instances=self.registry.instances,
            tracked=self.registry.tracked,
            watches=self._watches,
            monitors=self._operator.monitors,
            replication=self._replication,
            datacenters=self._datacenters,
            messaging=self._messaging,
        )
        for part in (self._operator, self.registry, self._events.history, self._cluster_keys):
            server.add(part.handlers(server))
        return server

    def _answer_when_durable(self, name: bytes, frame: bytes) -> None:
        self._driver.when_durable(partial(self._socket.send, name, frame))

    def _settings(self) -> dict[str, Any]:
        settings = asdict(self._config)
        doors = guarded("the settings of the doors", settings.pop("find_doors"))
        return settings | {"doors": list(doors)}

    def start(self, found: Collection[str] = ()) -> None:
        """Start serving applications, sending heartbeats and contacting peers.

        `found` are endpoints that the previous incarnation was about to greet.
        """
        self._loop.set_exception_handler(self._fail)
        self._restore()
        self._messaging.restore(self._former.incarnation)
        self._transport.start()
        self._datacenters.reconfigure(self._config)
        self._socket.start(
            self._server.take,
            self._drop_watches,
            before_requests=self._driver.begin_turn,
            before_answers=self._driver.end_turn,
        )
        self._use_join()
        self.spawn(self._discovery.run())
        if found:
            self._driver.greet(found)
        self._look_after_peers()
        self._tick()
        if self._store.recall.found is not None:  # while the agent waited for its network
            self._begin_another(StateFound())

    def _use_join(self) -> None:
        """Contact the seeds in `join`, and run its sources."""
        entries = self._config.sources
        self._discovery.use(self._config.seeds, (it.name for it in entries))
        if entries and self._sources is None:
            self._sources = self._new_sources()
        if self._sources is not None:
            self._sources.use(entries)

    def _new_sources(self) -> "Sources":
        from discoagent.agent.join.source import Surroundings  # few agents need its memory
        from discoagent.agent.join.sources import Sources

        agent = Surroundings(
            loop=self._loop,
            driver=self._driver,
            bound=self.bound,
            keys=lambda: self._keyring.keys.cluster,
            workers=self._workers,
            checker=self.registry.checking,
            spawn=self.spawn,
            choose_address=self._reachability.choose_towards,
            may_tell_address=self._reachability.may_tell_address,
            note_found=self._address.note_found,
        )
        return Sources(agent, self._discovery.found)

    def _restore(self) -> None:
        """Restore the entries of the previous incarnation, before contacting any peer."""
        restored = restore(
            self._former.entries,
            driver=self._driver,
            lifetimes=self.registry.lifetimes,
            local_state=self.registry.local_state,
            revive=self.registry.revive,
            losses=self.registry.instances.losses,
        )
        self._former.entries.clear()  # else the store and the supervisor would hold them for ever
        self._events.open(restored.kept, self._settling.incomplete_until)
        self._driver.run(Emit(event) for event in restored.events)
        self.registry.revive_node()
        removed = self.registry.services.apply().removed
        self.registry.instances.follow_node()
        reason = Cause(CauseWord.RELOAD, b"", self._clock.wall_ms())
        self._settling.begin({**restored.ended, **dict.fromkeys(removed, reason)})
        self._discovery.readiness.wait(WAIT_MS_MAX, self._settling.trust_store)

    def legacy(self) -> Recalled:
        """Return the data for the next incarnation. Call it before `close`.

        It includes the stored state, if that was found only now.
        """
        own = self._replica.own
        good = own.record is not None and own.record.settled
        present = replace(
            self._former,
            entries=self.persistence.rows(own),
            peers=self._known_peers.legacy(),
            good=good,
            incarnations=self._events.incarnations(),
        )
        interim = self.registry.local_state.interim
        if interim is None or (found := self._store.recall.take_found()) is None:
            return present
        return merged(interim, found, present, own)

    def store_returned(self) -> None:
        """Write all entries to the store, which could not be used for a while."""
        if self._store.recall.found is not None:
            self._begin_another(StateFound())
            return
        self.registry.local_state.interim = None  # no state is left to be found
        self._events.rewrite()
        self._driver.store_returned()

    def close(self) -> None:
        """Close everything. Watches get the events that are queued for them."""
        for timer in self._timers.values():
            timer.cancel()
        for task in self._tasks:
            task.cancel()
        if self._sources is not None:
            self._sources.close()
        is_sound = self.ended.done() and not (self.ended.cancelled() or self.ended.exception())
        self._messaging.stop(pause=is_sound)
        self._settling.close()
        self._stalls.close()
        self._datacenters.close()
        self._events.close()
        self._driver.close()
        self._discovery.close()
        self._known_peers.end_refusals()
        self._drop_log.close()
        self.registry.close()
        self._replication.close()
        self._operator.monitors.close()
        self._transport.close()
        self._socket.close()
        self._server.refusals.close()
        self._workers.close()
        self._loop.set_exception_handler(None)

    # -- the end

    def stop(self, parting: Parting) -> None:
        """Send a farewell to the peers, then end this incarnation. Repeated calls do nothing."""
        if self.ended.done():
            return
        word = CauseWord.NODE_LEFT if parting is Parting.LEAVE else CauseWord.UPDATED
        cause = Cause(word, b"", self._clock.wall_ms())
        self._settling.close()
        self._known_peers.store()
        self.persistence.release()
        if parting is Parting.LEAVE:
            self.persistence.leave(self._replica.own)
        self._messaging.stop(pause=True)
        self._driver.depart(parting, cause)
        _log.info("left the cluster" if parting is Parting.LEAVE else "stopped")
        self.ended.set_result(None)

    def leave(self) -> None:
        """Leave the cluster at the request of an operator."""
        self.stop(Parting.LEAVE)

    def _fail(self, _: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """End the agent, because a callback raised an exception: that is always a bug.

        After the exit code of a refusal, for example, the service manager would not restart it.
        """
        error = context.get("exception")
        if self.ended.done():
            _log.error("error during shutdown: %s", context.get("message"), exc_info=error)
            return
        bug = RuntimeError(context.get("message"))
        bug.__cause__ = error
        self.ended.set_exception(bug)

    # -- the loop

    def _tick(self) -> None:
        """Process the heartbeats that arrived, then everything that is due."""
        lag = self._transport.lag.read()
        self._driver.hear(self._transport.drain_heartbeats())
        self._socket.keep_reachable()
        self._let_peers_in_first()
        self._transfers.check()
        next_tick = self._driver.tick(lag)
        if not self._replica.calm:  # else heartbeats arrive, and an idle agent saves the time
            self._transport.lag.mark()
        if self._transport.heartbeats_left:  # a flood takes memory until it is noticed
            next_tick = min(next_tick, TICK)
        self._stalls.check()
        self._events.record_positions()
        self._known_peers.tick()
        self._later("tick", max(next_tick, TICK_MIN), self._tick)

    def _let_peers_in_first(self) -> None:
        """Early in a start, greet no further peers while many wait for their connections.

        libzmq accepts one connection in each round of its thread, and handshakes of our own make
        the rounds long. A peer that is greeted before it is accepted would miss our heartbeats.
        """
        is_early = self.now() - self._began < self._config.timing.restart_grace / 3
        self._replica.defer_greetings(on=is_early and self._transport.unaccepted > UNACCEPTED_MAX)

    def _look_after_peers(self) -> None:
        """Notice a lost address, send missed keys, report what was dropped, tidy up after syncs."""
        self._reachability.check_address()
        self._look_after_disk()
        self._cluster_keys.send()
        self._key_refusals.look()
        self._drop_log.report()
        if (chunks := self._driver.received["SyncChunk"]) >= self._chunks_at_trim + TRIM_CHUNKS:
            self._chunks_at_trim = chunks
            return_free_memory()
        self._later("peers", SEND_AGAIN, self._look_after_peers)

    def _look_after_disk(self) -> None:
        self._store.report_stall()
        try:
            self._keyring.retry_storage()
        except DiscoError as error:  # it would have prevented the start
            if not self.ended.done():
                self.ended.set_exception(error)

    def _end_for_namesake(self, effect: NameConflict) -> None:
        if not self.ended.done():
            self.ended.set_exception(Conflict(effect.text, field="node"))

    def _rise(self, why: IncarnationTooLow) -> None:
        if self.ended.done() or not self._may_rise():
            return
        _log.warning(
            "the cluster has newer data of this node (incarnation %d) than this agent: the "
            "host's clock was set back, or a snapshot was restored; starting a higher incarnation",
            why.incarnation,
        )
        self._begin_another(why)

    def _begin_another(self, why: Succession) -> None:
        if not self.ended.done():
            self.ended.set_result(why)

    def _later(self, name: str, seconds: float, then: Callable[[], None]) -> None:
        self._timers[name] = self._loop.call_later(seconds, then)

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a task, which is cancelled when this incarnation ends."""
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # -- the member record

    def reconfigure(self, config: Config) -> None:
        """Apply changed labels, seeds, policy and settings of datacenters."""
        if config.sources:  # first: if their disk is stalled, nothing must have changed
            from discoagent.agent.join import sources

            sources.load(config.sources)
        self._datacenters.reconfigure(config)
        self._config = config
        self.privileges.policy = config.policy
        self._use_join()
        record = self._replica.own.record
        if record is not None:
            cause = Cause(CauseWord.UPDATED, b"", self._clock.wall_ms())
            self._driver.update_record(self._configured(record), cause)

    # -- the mesh

    def _on_envelope(self, envelope: Envelope) -> None:
        if type(envelope.message) is DeltaMessage:
            self._socket.serve_after(self._driver.receive, envelope)
            if (broadcasts := self._messaging.running) is not None and envelope.sender:
                broadcasts.follow(envelope.sender.node)  # it may have sent its first message
        elif type(envelope.message) is Hello and self._sources and self._reachability.is_undecided:
            self.spawn(self._receive_first_hello(envelope, envelope.message))
        else:
            observed = self._events.observed or self._config.gateway is not None
            self._driver.receive(envelope, observed=observed)
            if type(envelope.message) is SyncRequest and envelope.sender is not None:
                self._stalls.asked(envelope.sender.node, envelope.message)

    async def _receive_first_hello(self, envelope: Envelope, hello: Hello) -> None:
        """Choose the address before the answer tells it: a wrong one makes this node `suspect`."""
        if hello.cluster != self._config.cluster or (
            await self._reachability.may_tell_address([hello.endpoint])
        ):
            self._driver.receive(envelope)

    def _on_nonsense(self, socket: str, peer: str, error: WireError) -> None:
        self._driver.log.nonsense(socket, peer, error)
        self._stalls.rejected(peer)

    def _on_key_refused(self, refusal: KeyRefusal) -> None:
        if not self.ended.done():
            if self._known_peers.takes_key_refusal(refusal):
                self._key_refusals.end(refusal.peer)
            else:
                self._key_refusals.refused(refusal)
        self._discovery.key_refused(refusal.peer, refusal.text)

    def _use_keys(self, keys: Keys) -> None:
        self._transport.use_keys(keys)
        self._known_peers.keys_changed()

    def _host_answered(self, endpoint: str) -> bool:
        return self._known_peers.host_answered(endpoint)

    def _on_admitted(self, host: str) -> None:
        self._key_refusals.admitted(host)

    def _on_link(self, endpoint: str, up: bool) -> None:  # noqa: FBT001 - the transport's signature
        _log.debug("= %s is %s", endpoint, "connected" if up else "disconnected")
        if self.ended.done():
            return
        if up:
            self._key_refusals.end(endpoint)
            self._driver.link_up(endpoint)
            if (broadcasts := self._messaging.running) is not None:
                broadcasts.connected(endpoint)
        else:
            # Process heartbeats first, so that they count as older than the end of the connection.
            self._driver.hear(self._transport.drain_heartbeats())
            self._driver.link_down(endpoint)

    async def _dial(self, endpoint: str) -> None:
        outcome = await self._transport.dial(endpoint)
        if not self.ended.done():
            self._driver.dialled(endpoint, outcome)

    def join(self, call: operations.JoinCall, answer: Callable[[JoinOutcome], None]) -> None:
        """Contact these nodes, and call `answer` with the outcome."""
        self.spawn(self._discovery.join(call, answer))
