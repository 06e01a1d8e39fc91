"""The listening side: one long poll at each node that sends, and the verdict that one is lost."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from math import inf

from discoagent.broadcast.limits import (
    CURSOR_LIFE,
    FETCHES_BEFORE_ALL,
    FORGOTTEN_MAX,
    HOLD,
    LAST_GRACE,
    REPEAT,
    REPEAT_INTERVAL,
    SILENCE,
)
from discoagent.broadcast.messages import ALL_BITS, Batch, Fetch, Item
from discoagent.broadcast.pause import Cursor
from discoagent.core.effects import NodeState
from discoagent.core.entry import BROADCASTS, ReplicaId
from discoagent.core.member_reports import PeerView

REACHABLE = (NodeState.ALIVE, NodeState.SUSPECT)


@dataclass(slots=True, eq=False)
class Sender:
    """An incarnation of a node that sends messages, and this agent's progress with them."""

    replica: ReplicaId
    endpoint: str = ""
    cursor: int = 0
    dated: float = -inf  # the date of the latest item that was accepted
    fetch: Fetch | None = None  # the one whose answer counts
    fetches: int = 0  # different ones since the last accepted answer
    waits_since: float = inf  # the time of the first of these
    sent_at: float = -inf
    is_busy: bool = False  # its last Batch is still being delivered
    is_distrusted: bool = False  # it has sent an invalid Batch since the last Fetch
    is_finished: bool = False  # its `last` Batch has arrived
    is_lost: bool = False  # the listeners know that messages may be lacking
    may_go_on: bool = False  # it is away, but may be running: it can send after `missed` was given
    has_left: bool = False
    away_since: float = inf  # it has crashed, or is down
    gone_since: float = inf  # its node is forgotten, or has another incarnation


class Fetcher:
    """Fetches the messages whose bits are in `bits`; none while that is 0."""

    def __init__(self, lost: Callable[[str, float], None]) -> None:
        """`lost` is called with a node that is lost, and the time since when."""
        self.bits = 0
        self._lost = lost
        self._senders: dict[ReplicaId, Sender] = {}
        self._current: dict[str, Sender] = {}  # those that are not gone
        self._forgotten: dict[str, ReplicaId] = {}  # senders that may still be running
        self._due: dict[Sender, None] = {}
        self._has_new_bits = False
        self._number = 0

    @property
    def is_due(self) -> bool:
        """True if `fetches` may have some."""
        return bool(self._due) or self._has_new_bits

    @property
    def nodes(self) -> list[str]:
        """The nodes that are known to send, also those that are gone and may return."""
        return list({*self._forgotten, *(it.node for it in self._senders)})

    def want(self, bits: int) -> None:
        """Fetch these bits from now on."""
        self._has_new_bits |= bool(bits & ~self.bits)
        self.bits = bits
        if not bits:
            self._forgotten.clear()
            for sender in self._current.values():
                self._ask_anew(sender)

    # ---- restarts of this agent

    @property
    def cursors(self) -> list[Cursor]:
        """The progress with each sender that may have further messages."""
        senders = (it for it in self._senders.values() if not (it.is_finished or it.has_left))
        return [Cursor(it.replica, it.cursor, it.dated) for it in senders]

    @property
    def unsettled(self) -> list[ReplicaId]:
        """The senders from which a message, or a `missed` for it, may still come."""
        return [
            it.replica
            for it in self._current.values()
            if not it.is_finished and (it.away_since == inf or it.may_go_on or not it.is_lost)
        ]

    @property
    def forgotten(self) -> list[ReplicaId]:
        """The senders whose return is awaited."""
        return list(self._forgotten.values())

    def restore(self, cursors: Iterable[Cursor], now: float) -> None:
        """Keep the cursors of the previous incarnation, like those of forgotten nodes."""
        for replica, number, dated in cursors:
            self._senders[replica] = Sender(replica, cursor=number, dated=dated, gone_since=now)

    # ---- the membership

    def follow(self, node: str, view: PeerView | None, now: float) -> None:
        """Process what is known of a node now; None: it is unknown."""
        sender = self._current.get(node)
        if sender is not None and (view is None or view.replica != sender.replica):
            self._end(sender, now)
            if view is None and not (sender.is_finished or sender.has_left):
                self.await_return(sender.replica)
            sender = None
        if view is not None and (sender := sender or self._begin(view, now)) is not None:
            sender.endpoint = view.endpoint
            self._follow_state(sender, view.state, now)

    def await_return(self, sender: ReplicaId) -> None:
        """Remember a sender that is unknown now, to report it if another incarnation returns."""
        self._forgotten[sender.node] = sender
        if len(self._forgotten) > FORGOTTEN_MAX:
            del self._forgotten[next(iter(self._forgotten))]

    def _begin(self, view: PeerView, now: float) -> Sender | None:
        """Return the sender for an incarnation that has appeared, if it is one."""
        replica = view.replica
        former = self._forgotten.pop(replica.node, None)
        if former not in (None, replica):
            self._lost(replica.node, now)
        if not (BROADCASTS in view.features or former == replica or replica in self._senders):
            return None
        sender = self._current[replica.node] = self._senders.setdefault(replica, Sender(replica))
        # If it is away already, it may have sent since the listeners began: they get `missed`.
        sender.gone_since, sender.away_since, sender.is_lost = inf, now, False
        return sender

    def _follow_state(self, sender: Sender, state: NodeState, now: float) -> None:
        sender.has_left = state is NodeState.LEFT
        if state in REACHABLE:
            if sender.away_since != inf:
                sender.away_since, sender.may_go_on = inf, False
                self._ask_anew(sender)
        elif sender.has_left:
            self._has_ended(sender, now)
        else:
            self._goes_away(sender, now)
            # A firewall that rejects connections looks like a crash, but it lasts longer.
            sender.may_go_on |= state is NodeState.DOWN or now - sender.away_since >= SILENCE

    def connected(self, endpoint: str) -> None:
        """Repeat the Fetch to an endpoint, because a former connection may have lost it."""
        self._due |= {it: None for it in self._current.values() if it.endpoint == endpoint}

    def tick(self, now: float) -> None:
        """Repeat the Fetches without an answer, and report the nodes that are lost."""
        for sender in self._current.values():
            waited = now - sender.waits_since
            if now - sender.away_since >= LAST_GRACE:
                self._lose(sender, sender.away_since)
            elif waited >= SILENCE:
                self._lose(sender, now)
            if waited >= REPEAT and now - sender.sent_at >= REPEAT_INTERVAL:
                self._due[sender] = None
        # Until then a node that returns could still have messages that were delivered.
        for replica in [it.replica for it in self._senders.values() if self._is_over(it, now)]:
            del self._senders[replica]

    @staticmethod
    def _is_over(sender: Sender, now: float) -> bool:
        return now - sender.gone_since > CURSOR_LIFE

    def _end(self, sender: Sender, now: float) -> None:
        del self._current[sender.replica.node]
        sender.gone_since = now
        self._has_ended(sender, now)
        self._lose(sender, sender.away_since)

    def _has_ended(self, sender: Sender, now: float) -> None:
        """Make a `missed` due, unless there was one after the last message that it can send."""
        if sender.may_go_on:
            sender.away_since, sender.may_go_on = inf, False
        self._goes_away(sender, now)

    @staticmethod
    def _goes_away(sender: Sender, now: float) -> None:
        if sender.away_since == inf:  # also if it was silent: listeners may have begun since
            sender.away_since, sender.is_lost = now, False

    def _lose(self, sender: Sender, since: float) -> None:
        if not (sender.is_lost or sender.is_finished):
            sender.is_lost = True
            # A late Batch may have reached listeners that began after `since`.
            self._lost(sender.replica.node, max(since, sender.dated))

    def _ask_anew(self, sender: Sender) -> None:
        sender.fetch, sender.fetches, sender.waits_since = None, 0, inf
        sender.is_lost &= sender.away_since != inf
        self._due[sender] = None

    # ---- questions and answers

    def fetches(self, now: float) -> Iterator[tuple[str, Fetch]]:
        """Yield the Fetches to send, each with its endpoint. The caller may stop at any time."""
        if self._has_new_bits:
            self._has_new_bits = False
            self._due |= {it: None for it in self._current.values() if not self._covers(it)}
        while self._due:
            sender = next(iter(self._due))
            del self._due[sender]
            is_there = sender.away_since == inf and not sender.is_finished
            if self.bits and is_there and not sender.is_busy:
                yield sender.endpoint, self._next_fetch(sender, now)

    def _next_fetch(self, sender: Sender, now: float) -> Fetch:
        sender.waits_since = min(sender.waits_since, now)
        sender.sent_at, sender.is_distrusted = now, False
        # A full hold for each would make a quiet node seem silent after one lost Fetch.
        hold_ms = max(0, int((sender.waits_since + HOLD - now) * 1000))
        if sender.fetch is not None and self._covers(sender):
            return sender.fetch._replace(hold_ms=hold_ms)  # so that a late answer still counts
        # A stream of new topics must not keep the older listeners from ever getting an answer.
        bits = ALL_BITS if sender.fetches >= FETCHES_BEFORE_ALL else self.bits
        sender.fetches += 1
        self._number += 1
        sender.fetch = Fetch(self._number, sender.replica.incarnation, sender.cursor, bits, hold_ms)
        return sender.fetch

    def _covers(self, sender: Sender) -> bool:
        return sender.fetch is not None and not self.bits & ~sender.fetch.filter

    def awaiting(self, replica: ReplicaId, head: Batch) -> Sender | None:
        """Return the sender of a Batch, if that counts.

        The answer to a Fetch that lacks a bit does not: its cursor may be beyond a message for a
        new listener.
        """
        sender = self._current.get(replica.node)
        if sender is None or sender.replica != replica:
            return None
        if sender.is_finished or sender.is_distrusted or head.since > sender.cursor:
            return None
        answers = sender.fetch is not None and sender.fetch.number == head.number
        return sender if head.last or (answers and self._covers(sender)) else None

    def accept(self, sender: Sender, head: Batch, items: list[Item]) -> list[Item]:
        """Advance beyond a valid Batch, and return its new items with their final dates.

        Call `delivered` when the listeners have them.
        """
        new = [item for item in items if item.number > sender.cursor]
        for place, item in enumerate(new):
            # Dates never fall, or a new listener could get a late message but not the next one.
            if item.at < sender.dated:
                new[place] = item._replace(at=sender.dated)
            else:
                sender.dated = item.at
        sender.cursor = max(sender.cursor, head.cursor)
        sender.is_busy, sender.is_finished = True, head.last
        sender.is_lost = False  # a later gap needs a `missed` behind these messages
        self._ask_anew(sender)
        return new

    def delivered(self, sender: Sender) -> None:
        """Fetch the next Batch."""
        sender.is_busy = False
        self._due[sender] = None
