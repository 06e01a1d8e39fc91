"""The API server: each request is parsed, executed or refused, and answered."""

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from typing import Any, Protocol

from discoagent.agent.broadcast.messaging import Messaging
from discoagent.agent.events.resume import ResumeRequest
from discoagent.agent.events.watches import Watches
from discoagent.agent.health.port_check import Look
from discoagent.agent.host.access import Privileges
from discoagent.agent.host.credentials import ClientCredentials, no_descriptor
from discoagent.agent.host.user_names import NamesUnknownError
from discoagent.agent.local_api import operations
from discoagent.agent.local_api.operations import parse_call
from discoagent.agent.local_api.queries import EntryQueries, Queries, Scope, pages_of
from discoagent.agent.local_api.refusals import RefusalLog
from discoagent.agent.local_api.replies import Caller, Later, Quality, Readiness, Reading
from discoagent.agent.operator.log_stream import LogStreams
from discoagent.agent.operator.status import AgentStatus
from discoagent.agent.peers.replication_wait import ReplicationQuestion, ReplicationWait
from discoagent.agent.peers.seeds import JoinOutcome
from discoagent.agent.registry.instances import Instances
from discoagent.agent.registry.tracked import TrackedMetas
from discoagent.agent.remote.datacenters import Datacenters
from discoagent.api import protocol
from discoagent.core.entry import Kind
from discoagent.errors import DiscoError, InvalidRequest
from discoagent.model.rows import Row

Query = (
    operations.ListCall
    | operations.GetCall
    | operations.ServicesCall
    | operations.PresenceCall
    | operations.TopicsCall
)


class Agent(Protocol):
    """The parts of the agent that the API server uses."""

    privileges: Privileges
    status: AgentStatus

    def join(self, call: operations.JoinCall, answer: Callable[[JoinOutcome], None]) -> None:
        """Contact these nodes, and call `answer` with the outcome."""

    def leave(self) -> None:
        """Leave the cluster; the agent ends after this turn."""


class ApiServer:
    """Processes requests from the local socket, and sends the answers."""

    def __init__(
        self,
        *,
        agent: Agent,
        send: Callable[[bytes, bytes], bool],
        stream: protocol.Streams,
        answer_change: Callable[[bytes, bytes], None],
        readiness: Readiness,
        queries: Queries,
        instances: Instances,
        tracked: TrackedMetas,
        watches: Watches,
        monitors: LogStreams,
        replication: ReplicationWait,
        datacenters: Datacenters,
        messaging: Messaging,
    ) -> None:
        """`send` returns whether the client is connected; `stream` sends frames as it reads.

        `answer_change` sends an answer once the change survives a restart.
        """
        self._agent = agent
        self._send = send
        self._stream = stream
        self._last_of_change = answer_change
        self._readiness = readiness
        self._queries = queries
        self._instances = instances
        self._tracked = tracked
        self._watches = watches
        self._monitors = monitors
        self._replication = replication
        self._datacenters = datacenters
        self._messaging = messaging
        self.refusals = RefusalLog()
        self._done: dict[type, Callable[[Caller, Any], None]] = {
            operations.HelloCall: self._hello,
            operations.ListCall: self._list,
            operations.GetCall: self._get,
            operations.ServicesCall: self._services,
            operations.DatacentersCall: self._list_datacenters,
            operations.MembersCall: self._members,
            operations.StatusCall: self._status,
            operations.PingCall: self._ping,
            operations.RegisterCall: self._register,
            operations.UpdateCall: self._update,
            operations.RenewCall: self._renew,
            operations.TtlCall: self._ttl,
            operations.DeregisterCall: self._deregister,
            operations.PresenceCall: self._presence,
            operations.TopicsCall: self._topics,
            operations.TrackCall: self._track,
            operations.RetrackCall: self._retrack,
            operations.UntrackCall: self._untrack,
            operations.WatchCall: self._watch,
            operations.SeenCall: self._seen,
            operations.ConvergedCall: self._converged,
            operations.CancelCall: self._cancel,
            operations.MoreCall: self._more,
            operations.JoinCall: self._join,
            operations.LeaveCall: self._leave,
            **messaging.handlers(self),
        }

    def add(self, handlers: Mapping[type, Callable[[Caller, Any], None]]) -> None:
        """Add the handlers of further operations."""
        self._done.update(handlers)

    def take(self, name: bytes, asker: ClientCredentials, frame: bytes) -> None:
        """Parse and execute one request; answer with its result or an error."""
        try:
            request = protocol.read_request(frame)
        except protocol.Malformed as error:
            self._send(name, protocol.failed(error.number, error))
            return
        caller = Caller(name, request.number, asker, request)
        self._attempt(caller, self._execute, caller, request)

    def _execute(self, caller: Caller, request: protocol.Request) -> None:
        call = parse_call(request.operation, request.arguments)
        self._done[type(call)](caller, call)

    def fail(self, caller: Caller, error: Exception) -> None:
        """Answer with an error. A failed assertion is a bug of the agent, and ends it."""
        self._send(caller.name, self._failed(caller, error))

    def _failed(self, caller: Caller, error: Exception) -> bytes:
        if isinstance(error, AssertionError):
            raise error
        error = no_descriptor(error) or error
        if isinstance(error, DiscoError):
            self.refusals.refused(caller, error)
        else:
            self.refusals.bug(caller, error)
            error = DiscoError(f"internal error of the agent: {error!r}")
        return protocol.failed(caller.number, error)

    def answer(self, caller: Caller, body: Any) -> None:
        """Send the last answer to a request."""
        self._send(caller.name, protocol.done(caller.number, body))

    def answer_change(self, caller: Caller, body: Any) -> None:
        """Send the last answer once the change survives a restart."""
        self._last_of_change(caller.name, protocol.done(caller.number, body))

    def when_ready(self, caller: Caller, wait_ms: int, then: Callable[[], None]) -> None:
        """Run a query once the agent is ready; an exception is its answer."""
        self._readiness.wait(wait_ms, partial(self._attempt, caller, then))

    def _attempt(self, caller: Caller, then: Callable[..., None], *arguments: object) -> None:
        """Execute a request, or a part of it. It has no effect before it raises an exception."""
        try:
            then(*arguments)
        except NamesUnknownError as error:
            error.known.add_done_callback(lambda _: self._attempt(caller, then, *arguments))
        except Exception as error:  # noqa: BLE001 - one request must not end the agent
            self.fail(caller, error)

    def quality(self) -> dict[str, Any]:
        """Return how complete and current an answer is now: a part of every query's result."""
        stale_ms = self._queries.stale_ms()
        stale = {} if stale_ms is None else {"stale_ms": stale_ms}
        return {"partial": not self._readiness.ready, **stale}

    # -- queries

    def _hello(self, caller: Caller, _: operations.HelloCall) -> None:
        self.answer(caller, self._agent.status.hello())

    def _ping(self, caller: Caller, _: operations.PingCall) -> None:
        self.answer(caller, {"node": self._agent.status.hello()["node"]})

    def _status(self, caller: Caller, call: operations.StatusCall) -> None:
        self.when_ready(
            caller, call.ready_ms, lambda: self.answer(caller, self._agent.status.report())
        )

    def _read(
        self,
        caller: Caller,
        call: Query,
        kind: Kind,
        names: Collection[str],
        then: Reading,
    ) -> None:
        """Run a query for these names, or all, once the entries of its datacenter are there."""
        if (dc := self._datacenters.remote_name(call.dc)) is None:
            self.when_ready(caller, call.wait_ms, partial(then, self._queries, self.quality))
        else:
            read = partial(self._datacenters.read, self._later(caller), dc, kind, names, then)
            self.when_ready(caller, call.wait_ms, read)

    def _later(self, caller: Caller) -> Later:
        """Return a function that runs a later part of a request; an exception is its answer."""
        return partial(self._attempt, caller)

    def _list(self, caller: Caller, call: operations.ListCall) -> None:
        def answer(queries: EntryQueries, quality: Quality) -> None:
            self.pages(caller, queries.listed(call), quality())

        def fail_over() -> None:
            self._datacenters.fail_over(self._later(caller), call, self.quality, answer)

        if not call.failover:
            self._read(caller, call, Kind.SERVICE, call.services, answer)
        elif len(call.services) != 1 or call.dc is not None:
            raise InvalidRequest("failover: needs exactly one service, and no dc", field="failover")
        else:
            call = call._replace(usable=True)
            self.when_ready(caller, call.wait_ms, fail_over)

    def _list_datacenters(self, caller: Caller, call: operations.DatacentersCall) -> None:
        def answer(rows: list[dict[str, Any]]) -> None:
            self.answer(caller, {"datacenters": rows, "partial": not self._readiness.ready})

        listed = partial(self._datacenters.listed, self._later(caller), answer)
        self.when_ready(caller, call.wait_ms, listed)

    def pages(self, caller: Caller, pages: Iterator[list[Row]], last: dict[str, Any]) -> None:
        """Send an answer in parts, and then the last one; other connections get turns meanwhile."""
        self._stream(caller.name, self._frames(caller, pages, last))

    def _frames(
        self, caller: Caller, pages: Iterator[list[Row]], last: dict[str, Any]
    ) -> protocol.Frames:
        last_page = None
        try:
            for page in pages:
                if last_page is not None:
                    yield last_page
                last_page = protocol.more(caller.number, page) if page else b""
            ending = protocol.done(caller.number, last)
        except Exception as error:  # noqa: BLE001 - as in `_attempt`
            ending = self._failed(caller, error)
        return [ending] if not last_page else [last_page, ending]

    def _get(self, caller: Caller, call: operations.GetCall) -> None:
        def answer(queries: EntryQueries, quality: Quality) -> None:
            shown = queries.resolve(call.id)
            row = queries.row(shown)
            known = self._instances.known_of_checks(shown) if queries is self._queries else []
            if known and not self._agent.privileges.sees_output(caller.asker, shown.entry.owner):
                known = [{**each, "output": None} for each in known]
            self.answer(caller, {"row": row, "checks": known, **quality()})

        self._read(caller, call, Kind.SERVICE, [call.id.service] if call.id.service else (), answer)

    def _services(self, caller: Caller, call: operations.ServicesCall) -> None:
        answer = partial(self._gradually, caller, "services", EntryQueries.services)
        self._read(caller, call, Kind.SERVICE, (), answer)

    def _gradually(
        self,
        caller: Caller,
        what: str,
        find: Callable[[EntryQueries], Iterator[list[Any]]],
        queries: EntryQueries,
        quality: Quality,
    ) -> None:
        """Answer with the last list that `find` yields; other connections get turns meanwhile."""
        last: dict[str, Any] = {}

        def found() -> Iterator[list[Row]]:
            for last[what] in find(queries):
                yield []
            last.update(quality())

        self.pages(caller, found(), last)

    def _members(self, caller: Caller, call: operations.MembersCall) -> None:
        def answer() -> None:
            members = self._queries.members()
            self.answer(caller, {"members": members, **self.quality()})

        self.when_ready(caller, call.wait_ms, answer)

    def _presence(self, caller: Caller, call: operations.PresenceCall) -> None:
        def answer(queries: EntryQueries, quality: Quality) -> None:
            self.pages(caller, pages_of(queries.metas(call.topic)), quality())

        self._read(caller, call, Kind.PRESENCE, [call.topic], answer)

    def _topics(self, caller: Caller, call: operations.TopicsCall) -> None:
        answer = partial(self._gradually, caller, "topics", EntryQueries.topics)
        self._read(caller, call, Kind.PRESENCE, (), answer)

    # -- changes

    def _register(self, caller: Caller, call: operations.RegisterCall) -> None:
        if (row := self._instances.register_plain(call, caller.asker)) is not None:
            self.answer(caller, {"row": row, "adopted": False})
            return
        if call.dry_run:
            self._instances.validate(call, caller.asker)
            self.answer(caller, {})
            return

        def begin(port_check: Look | None) -> None:
            on_checked = partial(self._attempt, caller, register, port_check)
            if not self._instances.defer_until_checked(call, caller.asker, on_checked, port_check):
                register(port_check)

        def register(port_check: Look | None) -> None:
            self._answer_made(
                caller, call, *self._instances.register(call, caller.asker, port_check)
            )

        self._after_port_check(caller, call, begin)

    def _track(self, caller: Caller, call: operations.TrackCall) -> None:
        self._answer_made(caller, call, *self._tracked.track(call, caller.asker))

    def _answer_made(
        self,
        caller: Caller,
        call: operations.RegisterCall | operations.TrackCall,
        row: Row,
        adopted: bool,  # noqa: FBT001 - as returned by the registry
    ) -> None:
        # A process that registers itself or wraps another one repeats a lost registration. So there
        # is no need to wait, and the client has its answer even if the agent is killed now.
        itself = call.lifetime.kind == "process" and call.lifetime.pid in (None, caller.asker.pid)
        again = itself or call.wrapper is not None
        answer = self.answer if again else self.answer_change
        answer(caller, {"row": row, "adopted": adopted})

    def _update(self, caller: Caller, call: operations.UpdateCall) -> None:
        def update(port_check: Look | None) -> None:
            row = self._instances.update(call, caller.asker, port_check)
            self.answer_change(caller, {"row": row})

        self._after_port_check(caller, call, update)

    def _after_port_check(
        self,
        caller: Caller,
        call: operations.RegisterCall | operations.UpdateCall,
        then: Callable[[Look | None], None],
    ) -> None:
        """Make a change immediately, or after checking whether a process listens on its port."""
        port_check = self._instances.start_port_check(call, caller.asker)
        if port_check is None:
            then(None)
        else:
            port_check.add_done_callback(lambda port_check: self._attempt(caller, then, port_check))

    def _renew(self, caller: Caller, call: operations.RenewCall) -> None:
        self.answer(caller, {"row": self._instances.renew(call, caller.asker)})

    def _ttl(self, caller: Caller, call: operations.TtlCall) -> None:
        self.answer_change(caller, {"row": self._instances.ttl(call, caller.asker)})

    def _deregister(self, caller: Caller, call: operations.DeregisterCall) -> None:
        self.answer_change(caller, {"row": self._instances.deregister(call, caller.asker)})

    def _retrack(self, caller: Caller, call: operations.RetrackCall) -> None:
        row = self._tracked.retrack(call, caller.asker)
        answer = self.answer if call.meta is None else self.answer_change
        answer(caller, {"row": row})

    def _untrack(self, caller: Caller, call: operations.UntrackCall) -> None:
        self.answer_change(caller, {"row": self._tracked.untrack(call, caller.asker)})

    # -- watches

    def _watch(self, caller: Caller, call: operations.WatchCall) -> None:
        services, topics = (
            None if names is None else frozenset(names) for names in (call.services, call.topics)
        )
        scope = Scope(services, topics, call.filter)
        if (dc := self._datacenters.remote_name(call.dc)) is not None:
            scope = scope._replace(datacenter=dc, any_case=call.any_case)
            self._datacenters.watch(self, caller, call, scope)
            return
        watch = self._watches.open(
            caller.name, caller.number, scope, marked=call.caught_up, uid=caller.asker.uid
        )

        def begin() -> None:
            if call.token is None:
                self._watches.begin(watch)
            else:
                steps = call.caught_up and not call.kept  # the client watches across restarts
                request = ResumeRequest(call.token, scope, call.seen, call.kept, steps)
                self._watches.go_on(watch, request)

        self.when_ready(caller, call.wait_ms, begin)

    def _cancel(self, caller: Caller, call: operations.CancelCall) -> None:
        self._watches.cancel(caller.name, call.watch)
        self._monitors.cancel(caller.name, call.watch)
        if (broadcasts := self._messaging.running) is not None:
            broadcasts.streams.cancel(caller.name, call.watch)
        self.answer(caller, {})

    def _more(self, caller: Caller, call: operations.MoreCall) -> None:
        self._watches.more(caller.name, call.watch, call.batches)
        if (broadcasts := self._messaging.running) is not None:
            broadcasts.streams.more(caller.name, call.watch, call.batches)

    # -- replication acknowledgements

    def _seen(self, caller: Caller, call: operations.SeenCall) -> None:
        def answer(found: ReplicationQuestion) -> None:
            seen = [[node, took * 1000] for node, took in sorted(found.seen.items())]
            self.answer(caller, {"seen": seen, "missing": found.missing})

        self._replication.ask_own(call.nodes, call.wait_ms / 1000, self._waits(caller), answer)

    def _converged(self, caller: Caller, call: operations.ConvergedCall) -> None:
        def answer(found: ReplicationQuestion) -> None:
            nodes = [[node, *found.standing(node)] for node in sorted(found.here)]
            self.answer(caller, {"nodes": nodes, **self.quality()})

        self._replication.ask_all(call.wait_ms / 1000, self._waits(caller), answer)

    def _waits(self, caller: Caller) -> Callable[[], bool]:
        """Return a function that tests, with an empty partial answer, if a caller is connected."""
        return lambda: self._send(caller.name, protocol.more(caller.number, []))

    # -- the node

    def _join(self, caller: Caller, call: operations.JoinCall) -> None:
        self._agent.privileges.check_operator(caller.asker, "join")

        def answer(outcome: JoinOutcome) -> None:
            if isinstance(outcome, DiscoError):
                self.fail(caller, outcome)
            else:
                self.answer(caller, {"results": outcome})

        self._agent.join(call, answer)

    def _leave(self, caller: Caller, _: operations.LeaveCall) -> None:
        self._agent.privileges.check_operator(caller.asker, "leave")
        self._agent.leave()
        self.answer(caller, {})
