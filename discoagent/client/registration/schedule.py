"""Decides which requests a keeper must send for the records of its client. No I/O and no clock.

The keeper calls `pending_calls`, sends the requests, and passes their outcomes to `settle`:

- END: a closed record is deregistered. This is retried until an agent answers, because a restarted
  agent would bring the instance back from its stored state.
- RENEW: a lease is renewed after a third of its ttl.
- RESTORE: after a restart of the agent, each record is registered again with its former ref and
  times, so that watchers get no event. A lease is not renewed until then. A `LAPSED` record is
  registered as a new instance instead. If the agent refuses, the record is lost.
- MAKE: a draft is registered.
"""

import heapq
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import count, islice
from typing import Any

from discoagent.api.rules import target
from discoagent.client.registration.held import HeldKey, HeldRegistration, Stage
from discoagent.client.registration.succession import (
    ENDS,
    abandon,
    begin_end,
    cancel_delay,
    endangered,
    replace_draft,
    supersede,
    yield_to_later_call,
)
from discoagent.client.session import Call, CallOutcome
from discoagent.client.specs import Spec
from discoagent.errors import DiscoError, NoInstance
from discoagent.model.rows import Row

RENEWALS_PER_TTL = 3
PENDING_CALLS_MAX = 1_000
HEAP_SLACK = 64
BUSY_RETRY_SECONDS = 0.1


class Purpose(Enum):
    """The purpose of a call for a held registration."""

    MAKE = "register a draft"
    RESTORE = "register it again with a restarted agent"
    RENEW = "renew its lease"
    END = "end it"


@dataclass(frozen=True, slots=True)
class PendingCall:
    """A call to make for a held registration; `HeldRegistrations.done` processes its outcome."""

    held: HeldRegistration
    purpose: Purpose
    call: Call[Row]


def supersede_by_drafts(
    path: str, settled: Sequence[PendingCall], ends: set[HeldRegistration]
) -> dict[HeldRegistration, HeldRegistration]:
    """Make the drafts that were just confirmed the newest records; return `endangered` of them."""
    drafts = (it.held for it in settled if it.purpose is Purpose.MAKE)
    made = [held for held in drafts if not held.is_draft and not held.over]
    if not made:
        return {}
    supersede(path, made, were_drafts=True)
    return endangered(made, ends - {it.held for it in settled})  # one pipeline keeps its order


def repetitions(raced: Iterable[HeldRegistration]) -> list[PendingCall]:
    """Return the requests that repeat endangered drafts, and mark their records as `busy`."""
    wanted = [it for it in dict.fromkeys(raced) if not it.closing]
    for held in wanted:
        held.busy = True
        held.mark_lapsed()
    return [PendingCall(it, Purpose.RESTORE, it.restore_call()) for it in wanted]


class HeldRegistrations:
    """All registrations that one client holds. Methods take `now`, monotonic seconds."""

    def __init__(self) -> None:
        self._held: dict[HeldKey, HeldRegistration] = {}
        self._closing: dict[HeldKey, HeldRegistration] = {}
        self._drafts: dict[HeldKey, HeldRegistration] = {}
        self._leases: list[tuple[float, int, HeldRegistration]] = []  # a heap by time of renewal
        self._sequence = count()
        self._incarnation: int | None = None  # of the agent that is connected
        self._unconfirmed: deque[HeldRegistration] = deque()  # to be restored with that incarnation

    @property
    def idle(self) -> bool:
        """True if nothing is held, and no call is left to make."""
        return not (self._held or self._closing or self._drafts)

    def pause(self, now: float) -> float | None:
        """Return the seconds until the next call; None: no call is planned."""
        if self._unconfirmed or self._closing or self._drafts:  # another call for one is in flight
            return BUSY_RETRY_SECONDS
        due = self.next_renewal()
        return None if due is None else due - now

    def find(self, key: HeldKey) -> HeldRegistration | None:
        """Return the registration of this id, if it is held."""
        return self._held.get(key)

    def has_draft(self, key: HeldKey) -> bool:
        """Return whether a draft of this id waits for the agent."""
        return key in self._drafts

    def holds(self, held: HeldRegistration) -> bool:
        """Return whether this record is held, or is a waiting draft."""
        return self._holds(held) or self._drafts.get(held.key) is held

    def instance(self, name: str) -> HeldRegistration | None:
        """Return the instance that a full or partial name matches; None unless it is unique."""
        service, instance, _ = target(name, "id")
        found = [
            held
            for key, held in (self._held | self._drafts).items()
            if key[1:] == (instance,) and service in (None, key[0])
        ]
        return found[0] if len(found) == 1 else None

    def add(self, held: HeldRegistration) -> None:
        """Hold a registration that the agent has just confirmed, or a draft."""
        if held.is_draft:
            if (former := self._drafts.get(held.key)) is not None:
                replace_draft(former, held)
            self._drafts[held.key] = held
            return
        if held.successor is not None:  # another thread has overtaken this one
            return
        self._held[held.key] = held
        if held.incarnation != self._incarnation:
            self._unconfirmed.append(held)
        self._plan_renewal(held)

    def remove(self, held: HeldRegistration) -> None:
        """Forget a record without ending it."""
        for table in (self._held, self._closing, self._drafts):
            if table.get(held.key) is held:
                del table[held.key]

    def _holds(self, held: HeldRegistration) -> bool:
        return self._held.get(held.key) is held

    def close(self, held: HeldRegistration) -> None:
        """Stop holding a record, and schedule its end.

        A draft that was sent is registered first: only the answer tells whether the id is ours.
        """
        held.mark_closing()
        if not held.is_draft:
            self.remove(held)
            self._closing[held.key] = held
        elif held.stage is Stage.DRAFT:
            self.remove(held)

    def abandon(self, held: HeldRegistration) -> None:
        """Close a registration whose caller gets no handle, unless it existed before."""
        updates_held_instance = held.is_draft and held.key in self._held
        abandon(held, self.close, is_needed=updates_held_instance)

    def close_all(self) -> None:
        """Close the registrations that end with their client, and stop holding all."""
        for held in self._closing.values():
            cancel_delay(held)
        for held in [*self._held.values(), *self._drafts.values()]:
            if held.closing or (held.hold and held.spec.ends_with_client):
                self.close(held)
            else:
                self.remove(held)

    def next_renewal(self) -> float | None:
        """Return the time of the next renewal of a lease, or None."""
        while self._leases:
            due, _, held = self._leases[0]
            if self._is_planned(due, held):
                return due
            heapq.heappop(self._leases)
        return None

    def pending_calls(
        self, incarnation: int, now: float, path: str = "", node: str = ""
    ) -> list[PendingCall]:
        """Return the requests that are due, and mark their records as `busy`.

        A new `incarnation` means that the agent has restarted; `path` and `node` identify the
        agent. A batch is limited, so that renewals do not wait behind thousands of other requests.
        So repeat this until it returns nothing, and again after `pause`.
        """
        if self._incarnation != incarnation:
            self._incarnation = incarnation
            self._unconfirmed = deque(self._held.values())
        found = [
            *self._ends(now),
            *self._renewals(now),
            *self._restorations(),
            *self._draft_calls(path, node),
        ]
        for pending in found:
            pending.held.busy = True
        return found

    def forget(self, now: float) -> None:
        """Drop closed registrations that have expired, or are lost or superseded."""
        for held in list(self._closing.values()):
            if not held.busy and (held.over or held.has_lapsed(now)):
                ENDS.finish(held)
                self.remove(held)

    def _ends(self, now: float) -> list[PendingCall]:
        self.forget(now)
        waiting = (held for held in self._closing.values() if not held.busy and held.end_at <= now)
        found = []
        for held in list(islice(waiting, PENDING_CALLS_MAX)):
            held.busy = True
            if begin_end(held):
                found.append(PendingCall(held, Purpose.END, held.end_call()))
            else:
                held.busy = False
                self.remove(held)
        return found

    def _restorations(self) -> list[PendingCall]:
        found = []
        for _ in range(min(len(self._unconfirmed), PENDING_CALLS_MAX)):
            held = self._unconfirmed.popleft()
            if held.over or held.closing:
                self.remove(held)
            elif not self._holds(held) or held.incarnation == self._incarnation:
                continue
            elif held.busy:
                self._unconfirmed.append(held)
            else:
                found.append(PendingCall(held, Purpose.RESTORE, held.restore_call()))
        return found

    def _draft_calls(self, path: str, node: str) -> list[PendingCall]:
        waiting = (it for it in self._drafts.values() if not it.busy)
        found = []
        for held in list(islice(waiting, PENDING_CALLS_MAX)):
            if yield_to_later_call(path, node, held):
                self.remove(held)
                continue
            if held.stage is Stage.SENT:
                held.redraft(held.spec.retried(), held.row)
            held.mark_sent()
            found.append(PendingCall(held, Purpose.MAKE, held.spec.register_call()))
        return found

    def _renewals(self, now: float) -> list[PendingCall]:
        found = []
        while (due := self.next_renewal()) is not None and due <= now:
            held = heapq.heappop(self._leases)[2]
            self._plan_renewal(held, after=now)
            if not (held.busy or held.over) and held.incarnation == self._incarnation:
                found.append(PendingCall(held, Purpose.RENEW, held.spec.renew_call(held.row)))
        return found

    def _plan_renewal(self, held: HeldRegistration, after: float | None = None) -> None:
        ttl_ms = held.spec.ttl_ms
        if ttl_ms is not None and not held.over:
            start = held.renewed_at if after is None else after
            held.renew_at = start + ttl_ms / 1000 / RENEWALS_PER_TTL
            heapq.heappush(self._leases, (held.renew_at, next(self._sequence), held))
            if len(self._leases) > 2 * len(self._held) + HEAP_SLACK:  # most have been closed
                self._leases = [it for it in self._leases if self._is_planned(it[0], it[2])]
                heapq.heapify(self._leases)

    def _is_planned(self, due: float, held: HeldRegistration) -> bool:
        return held.renew_at == due and self._holds(held)

    def settle(
        self,
        calls: Sequence[PendingCall],
        outcomes: Iterable[CallOutcome],
        broken: DiscoError | None,
        sent_at: float,
    ) -> None:
        """Process the outcomes of calls that were sent at `sent_at`.

        `broken` is the outcome of the calls without an answer, which will be repeated.
        """
        unanswered = []
        for pending, (row, error, _) in zip(calls, outcomes, strict=True):
            if broken is not None and error is broken:
                unanswered.append(pending)
                continue
            self.done(pending, row, error, sent_at)
        self.undone(unanswered)

    def done(
        self, pending: PendingCall, row: Any, error: DiscoError | None, sent_at: float
    ) -> None:
        """Process the outcome of a call that was sent at `sent_at`: the row, or the error.

        If the registration is lost, `held.ended` has the reason afterwards.
        """
        held = pending.held
        held.busy = False
        match pending.purpose:
            case Purpose.END:
                ENDS.finish(held)
                self.remove(held)
            case Purpose.MAKE:
                self._settle_draft(held, row, error, sent_at)
            case Purpose.RENEW if isinstance(error, NoInstance):
                self._unknown_lease(held, error, sent_at)
            case _ if error is None:
                assert self._incarnation is not None
                held.confirm(row, self._incarnation, sent_at)
                self._plan_renewal(held)
            case Purpose.RENEW:
                pass  # it is renewed again when it is due
            case _:
                held.mark_lost(error)
                self.remove(held)

    def _settle_draft(
        self, held: HeldRegistration, row: Row, error: DiscoError | None, sent_at: float
    ) -> None:
        if error is not None and isinstance(held.spec, Spec) and (other := held.spec.after(error)):
            held.redraft(other, held.row)
            return
        wanted = self.holds(held)
        self.remove(held)
        if error is not None:
            if not held.closing:
                held.mark_lost(error)
            return
        assert self._incarnation is not None
        held.confirm(row, self._incarnation, sent_at)
        if wanted and held.closing:
            self.close(held)
        elif wanted and held.hold:
            self.add(held)

    def _unknown_lease(self, held: HeldRegistration, error: NoInstance, sent_at: float) -> None:
        """Register a lease again if it expired, for example because this process was suspended.

        Otherwise it was deregistered by another process, and is lost.
        """
        if held.has_lapsed(sent_at):
            held.mark_lapsed()
            self._unconfirmed.append(held)
        else:
            held.mark_lost(error)
            self.remove(held)

    def undone(self, unanswered: Iterable[PendingCall]) -> None:
        """Reschedule requests that got no answer."""
        for pending in unanswered:
            self._incarnation = None
            pending.held.busy = False
