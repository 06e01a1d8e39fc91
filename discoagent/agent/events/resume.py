"""Resuming a watch from a token: from this agent's event log, or else node by node.

The log has exactly the events after the number that this agent issued. Otherwise the vector of the
token is used. A node with the same position has not changed. If this agent has followed a node's
chain since then, it has every step. For any other node the watch gets a `reset` and all current
entries.

Each `reset` has a token, whose size grows with the cluster. So a running watch of topics gets a
single `reset` of all nodes if more than a few have changed. Its client shows only the differences.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from time import monotonic
from typing import NamedTuple

from discoagent.agent.events.allowance import Allowance
from discoagent.agent.events.event_log import EventLog
from discoagent.agent.events.log_index import Excerpt
from discoagent.agent.events.log_store import LogSegment, LogStore
from discoagent.agent.local_api import event_rows
from discoagent.agent.local_api.queries import Name, Scope, sifted
from discoagent.agent.local_api.rows import PLAIN, RowFormat
from discoagent.api.token import Giver, Token, Vector, write
from discoagent.core.batching import PAUSE_MAX
from discoagent.core.effects import EntryEvent
from discoagent.core.entry import Entry
from discoagent.core.limits import PEER_RINGS_STEPS_MAX, RING_STEPS_MIN
from discoagent.core.replica import Replica, Shown
from discoagent.store.rows import LoggedEvent, Position

REACH_SECONDS = PAUSE_MAX + 0.5  # to reach the clocks in another agent's token, even if held back
LOOK_AGAIN = 0.02
SKIPPED_PER_SLICE = 200  # changes that a watch does not get, before other connections are served
NODE_RESETS_MAX = 2  # for a running watch of topics; beyond that it gets one reset of all nodes
RING_WALK_RATE = 5_000  # steps a second, for all topic watches whose events were thinned
RING_WALK_BURST = 100_000


class ResumeRequest(NamedTuple):
    """The position from which a watch resumes.

    - `seen`: the number of the last event that it received without a token.
    - `kept`: it also needs unchanged entries, because it has not stored them.
    - `steps`: after a reset it needs the entries as this incarnation first saw them, and each
      change since.
    """

    token: Token
    scope: Scope
    seen: int = 0
    kept: bool = False
    steps: bool = False

    @property
    def incarnation(self) -> int | None:
        """The incarnation to which the number `seen` belongs."""
        return self.token.giver.incarnation if self.token.giver else None

    def prefers_one_reset(self, nodes: int) -> bool:
        """Return whether one reset of all nodes should replace the resets of so many."""
        return self.steps and self.scope.services is None and nodes > NODE_RESETS_MAX


class Resumer:
    """Returns the events that watches have missed."""

    def __init__(
        self,
        replica: Replica,
        event_log: EventLog,
        log_store: LogStore,
        shown: Callable[[Scope, str | None], Iterable[Shown | None]],
        wall_ms: Callable[[], int],
        *,
        rows: RowFormat = PLAIN,
    ) -> None:
        """`shown` returns the current entries of a scope, of one node or all."""
        self._replica = replica
        self._event_log = event_log
        self._log_store = log_store
        self._shown = shown
        self._rows = rows
        self._wall_ms = wall_ms
        self._own_until: float | None = None  # the end of the wait for what this agent once knew
        self._ring_walks = Allowance(RING_WALK_RATE, RING_WALK_BURST)

    async def prepare(self, token: Token) -> None:
        """Wait briefly until this agent knows what the token's issuer knew, unless it has a log."""
        if self._logged(token) is None and token.cluster == self._event_log.cluster:
            await self._reach(token.vector or {}, monotonic() + REACH_SECONDS)

    async def missed(self, request: ResumeRequest) -> Iterator[bytes]:
        """Return the packed events from the token until now; the last one is `synced`."""
        token, metas = request.token, request.scope.topics is not None
        if token.vector is None or token.cluster != self._event_log.cluster:
            return self._resend_all(request)
        if (giver := self._logged(token)) is not None:
            segments = await self._log_store.since(giver, metas=metas)
            if segments is not None:
                return self._by_log(request, segments)
            # One wait for all: only a few watches of a user are here at a time.
            self._own_until = self._own_until or monotonic() + REACH_SECONDS
            await self._reach(token.vector, self._own_until)
        is_own = token.giver is not None and token.giver.node == self._replica.id.node
        if is_own and request.scope.services is None and self._event_log.begun:
            events = await self._topics_beyond_log(request)
            if events is not None:
                return events
        continued = self._event_log.continues
        own = continued is not None and token.vector.get(self._replica.id.node) == continued
        present = await self._log_store.present(metas=metas) if own or request.steps else None
        return self._by_vector(request, token.vector, present)

    def _logged(self, token: Token) -> Giver | None:
        """Return the token's issuer if it was a stored incarnation of this agent."""
        giver = token.giver
        if giver is None or giver.node != self._replica.id.node:
            return None
        return giver if self._log_store.remembers(giver) else None

    def _resend_all(self, request: ResumeRequest) -> Iterator[bytes]:
        self._event_log.update_vector()
        return event_rows.present(
            self._rows,
            self._shown(request.scope, None),
            at=self._wall_ms(),
            token=self._event_log.token(),
            lost=self._event_log.lost,
            reset=True,
        )

    # -- by the log

    def _by_log(self, request: ResumeRequest, segments: Sequence[LogSegment]) -> Iterator[bytes]:
        """Return the logged events, then the entries of nodes for which the log does not continue.

        With `steps`, such nodes begin with the entries that this incarnation found, followed by its
        events.
        """
        self._event_log.update_vector()
        vector = Vector(request.token.vector)
        *former, last = segments
        resent = sorted(last.lost | last.fresh)
        parts = [self._follow(request, segment, vector) for segment in former]
        if request.prefers_one_reset(len(resent)):
            return chain(*parts, self._reset_and_replay(request, last.events))
        if request.steps and resent:
            changes = _by_node(last.events, request.scope)
            parts += [
                self._found(request, node, changes[node], vector, reset=node in last.lost)
                for node in resent
            ]
            last = last._replace(lost=frozenset(), fresh=frozenset())
        parts.append(self._follow(request, last, vector))
        if not request.steps:
            parts += [
                self._resend(request, node, vector, reset=node in last.lost) for node in resent
            ]
        return chain(*parts, self._kept(request, resent), self._synced())

    def _follow(
        self, request: ResumeRequest, segment: LogSegment, vector: Vector
    ) -> Iterator[bytes]:
        left = segment.lost | segment.fresh
        for node, position in segment.begins.items():
            vector.move(node, position)
        index, reached, upto = segment.events

        def move(number: int) -> None:
            nonlocal reached
            for node, position in index.moves(reached, number).items():
                if node not in left:
                    vector.move(node, position)
            reached = number

        for count, each in enumerate(segment.events.of(request.scope), 1):
            move(each.number)
            seen = each.number <= request.seen and segment.incarnation == request.incarnation
            passed = seen or each.event.node in left
            if not passed and (event := request.scope.view(each.event)) is not None:
                # A number means that all events of all nodes until then were received.
                giver = Giver(self._replica.id.node, segment.incarnation, each.number)
                token = self._token(vector, None if left else giver)
                yield event_rows.event(self._rows, each._replace(event=event), token)
            elif request.scope.wanted is not None or count % SKIPPED_PER_SLICE == 0:
                yield event_rows.BREATH
        move(upto)

    # -- one reset of all nodes

    async def _topics_beyond_log(self, request: ResumeRequest) -> Iterator[bytes] | None:
        """Resume with one reset if that is too costly node by node; otherwise return None."""
        _, giver, seen = request.token
        assert giver is not None
        assert seen is not None
        self._event_log.update_vector()
        now = self._event_log.positions
        changed = {node for node, _ in now.items() ^ seen.items()}
        restarted = giver.incarnation != self._replica.id.incarnation
        received = 0 if restarted else max(giver.number, request.seen)
        if request.prefers_one_reset(len(changed)):
            if (events := await self._log_store.latest(received)) is None:
                return self._resend_all(request)
            return self._reset_and_replay(request, events)
        # The rings have no index by topic, so each watch walks the changes of all topics.
        is_thinned = received < self._log_store.last_thinned
        if is_thinned and not self._ring_walks.spend(_ring_steps(seen, now), monotonic()):
            return self._resend_all(request)
        return None

    def _reset_and_replay(self, request: ResumeRequest, events: Excerpt) -> Iterator[bytes]:
        """Return a reset, the entries before these latest events, `told`, the events, `synced`."""
        at, lost = self._wall_ms(), self._event_log.lost
        changes, last_seen = _unseen(events.of(request.scope), request.token.vector or {})
        found = _before(self._shown(request.scope, None), [it.event for it in changes])
        # An exact token needs all positions since the baseline, and no omitted event after it.
        exact_after = events.upto if events.after else last_seen
        parts: list[Iterable[bytes]] = [
            [event_rows.mark("reset", at, lost)],
            event_rows.entries(self._rows, "added", at, found, lost),
            [event_rows.mark("told", at, None)],
            (event_rows.event(self._rows, it, lost) for it in changes if it.number <= exact_after),
        ]
        if changes and changes[-1].number > exact_after:
            vector = Vector(self._event_log.baseline)
            for node, position in events.source.moves(0, exact_after).items():
                vector.move(node, position)
            rest = LogSegment(self._replica.id.incarnation, events._replace(after=exact_after))
            parts.append(self._follow(request, rest, vector))
        return chain(*parts, self._synced())

    # -- node by node

    async def _reach(self, vector: Mapping[str, Position], until: float) -> None:
        """Wait briefly until this agent knows what the token's issuer knew."""
        while monotonic() < until and not all(  # noqa: ASYNC110 - clocks have no event
            _reached(self._replica.position(node), seen) for node, seen in vector.items()
        ):
            await asyncio.sleep(LOOK_AGAIN)

    def _by_vector(
        self, request: ResumeRequest, seen: Mapping[str, Position], present: Excerpt | None
    ) -> Iterator[bytes]:
        """Compare each node with the token. `present`: this incarnation's log, if it is needed."""
        changes = None if present is None else _by_node(present, request.scope)
        self._event_log.update_vector()
        now = self._event_log.positions
        vector = Vector(seen)
        parts: list[Iterator[bytes]] = []
        resent: set[str] = set()
        continues = self._replica.id.node, self._event_log.continues
        for node in sorted(now.keys() | seen.keys()):
            before, after = seen.get(node), now.get(node)
            if before == after and after is not None and after[1]:
                continue
            steps = None if before is None else self._replica.steps_since(node, before)
            if changes is not None and before is not None and (node, before) == continues:
                steps = changes[node]  # this node lost no event in its restart
            if steps is not None and after is not None:
                parts.append(self._steps(request, node, after, steps, vector))
                continue
            resent.add(node)
            reset = before is not None
            if changes is None or not (request.steps and self._event_log.begun):
                parts.append(self._resend(request, node, vector, reset=reset))
            else:
                parts.append(self._found(request, node, changes[node], vector, reset=reset))
                parts.append(self._steps(request, node, after, changes[node], vector))
        return chain(*parts, self._kept(request, resent), self._synced())

    def _steps(
        self,
        request: ResumeRequest,
        node: str,
        now: Position | None,
        steps: list[EntryEvent],
        vector: Vector,
    ) -> Iterator[bytes]:
        at = self._wall_ms()
        for number, step in enumerate(steps, 1):
            position = (now[0], step.clock) if now else (0, 0)
            vector.move(node, position)
            if (event := request.scope.view(step)) is not None:
                logged = LoggedEvent(0, event.cause.at or at, event, position)
                yield event_rows.event(self._rows, logged, self._token(vector))
            elif request.scope.wanted is not None or number % SKIPPED_PER_SLICE == 0:
                yield event_rows.BREATH
        vector.move(node, now)

    # -- all entries of a node

    def _resend(
        self, request: ResumeRequest, node: str, vector: Vector, *, reset: bool
    ) -> Iterator[bytes]:
        """Yield the current entries of a node."""
        now = self._event_log.positions.get(node)
        return self._whole(node, now, self._shown(request.scope, node), vector, reset=reset)

    def _found(
        self,
        request: ResumeRequest,
        node: str,
        changes: list[EntryEvent],
        vector: Vector,
        *,
        reset: bool,
    ) -> Iterator[bytes]:
        """Yield the entries of a node as they were before the first event of this incarnation."""
        everything = self._shown(request.scope._replace(wanted=None), node)
        shown = sifted(
            filter(None, _before(everything, changes)),
            lambda it: request.scope.shows(it.node, it.entry),
        )
        begins = (self._event_log.baseline or {}).get(node)
        told = event_rows.mark("told", self._wall_ms(), None)
        return chain(self._whole(node, begins, shown, vector, reset=reset), [told])

    def _whole(
        self,
        node: str,
        stands: Position | None,
        shown: Iterable[Shown | None],
        vector: Vector,
        *,
        reset: bool,
    ) -> Iterator[bytes]:
        at = self._wall_ms()
        vector.move(node, stands and (stands[0], 0))
        if reset:
            yield event_rows.mark("reset", at, self._token(vector), node)
        yield from event_rows.entries(self._rows, "added", at, shown, self._token(vector))
        vector.move(node, stands)

    # -- the last events

    def _kept(self, request: ResumeRequest, resent: Collection[str]) -> Iterator[bytes]:
        """Yield the entries of all nodes that were not sent again."""
        if not request.kept:
            return iter(())
        at = self._wall_ms()
        shown = self._shown(request.scope, None)
        kept = (each for each in shown if each is None or each.node not in resent)
        return event_rows.entries(self._rows, "kept", at, kept, None)

    def _synced(self) -> Iterator[bytes]:
        self._event_log.update_vector()
        return iter([event_rows.mark("synced", self._wall_ms(), self._event_log.token())])

    def _token(self, vector: Vector, giver: Giver | None = None) -> str | None:
        return None if vector.large else write(self._event_log.cluster, giver, vector)


def _by_node(events: Excerpt, scope: Scope) -> defaultdict[str, list[EntryEvent]]:
    """Return the events of a scope's services and topics by node."""
    found: defaultdict[str, list[EntryEvent]] = defaultdict(list)
    for each in events.of(scope):
        event = each.event
        if not event.clock and each.position:  # on disk, only the position has the clock
            event = event._replace(clock=each.position[1])
        found[event.node].append(event)
    return found


def _before(shown: Iterable[Shown | None], changes: list[EntryEvent]) -> Iterator[Shown | None]:
    """Yield the entries as they were before these changes."""
    former: dict[Name, Entry | None] = {}
    for event in reversed(changes):
        entry = event.entry or event.before
        assert entry is not None
        former[event.node, entry.key] = event.before
    yield from (it for it in shown if it is None or (it.node, it.entry.key) not in former)
    yield from (Shown(node, it) for (node, _), it in former.items() if it is not None)


def _unseen(
    events: Iterable[LoggedEvent], seen: Mapping[str, Position]
) -> tuple[list[LoggedEvent], int]:
    """Omit each node's first events if a token covers them; also return the last omitted number.

    A restarted agent that first syncs with a lagging peer logs changes that its watches have seen.
    """
    unseen: list[LoggedEvent] = []
    ahead: set[str] = set()
    last_seen = 0
    for each in events:
        node, position = each.event.node, each.position or (0, 0)
        incarnation, clock = seen.get(node, (0, 0))
        if node not in ahead and position[0] == incarnation and 0 < position[1] <= clock:
            last_seen = each.number
        else:
            ahead.add(node)
            unseen.append(each)
    return unseen, last_seen


def _ring_steps(seen: Mapping[str, Position], now: Mapping[str, Position]) -> int:
    """Estimate how many steps the rings hold between two vectors."""
    pairs = ((seen[node], now[node]) for node in seen.keys() & now.keys())
    steps = sum(max(after[1] - before[1], 0) for before, after in pairs if before[0] == after[0])
    return min(steps, PEER_RINGS_STEPS_MAX + RING_STEPS_MIN)


def _reached(now: Position | None, seen: Position) -> bool:
    """Return whether a node has reached this position, or a later incarnation."""
    if now is None or now[0] != seen[0]:
        return now is not None and now[0] > seen[0]
    return not seen[1] or now[1] >= seen[1]
