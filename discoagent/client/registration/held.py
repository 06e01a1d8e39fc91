"""The record of one registration."""

from dataclasses import dataclass
from typing import TypeVar

from discoagent.client.registration.overlaps import Overlaps
from discoagent.client.session import Call
from discoagent.client.specs import LifetimeSpec
from discoagent.core.limits import OWNER_IDENTITY_BYTES
from discoagent.errors import AgentUnavailable, DiscoError, NoInstance
from discoagent.model.rows import ID, NAME, OWNER, Row, is_meta

T = TypeVar("T")

RENEWING = frozenset({"renew", "retrack"})  # operations that renew a lease

HeldKey = tuple[str, ...]  # an instance: service, id; a meta: "presence", topic, id


def key_of(row: Row) -> HeldKey:
    """Return the name of a row among all that its node holds."""
    return ("presence", row[NAME], row[ID]) if is_meta(row) else (row[NAME], row[ID])


def _owner_of(row: Row) -> bytes:
    return bytes(row[OWNER][:OWNER_IDENTITY_BYTES])


@dataclass(slots=True, eq=False, weakref_slot=True)
class HeldRegistration:
    """One registration of this process: an instance or a meta.

    `incarnation`: of the agent that has confirmed it. `renewed` and `due`: the times of the last
    and the next renewal of its lease (monotonic seconds). `busy`: a call for it is under way.
    `closing`: the application has closed it. `ended`: the reason why the agent does not have it any
    more. `successor`: a later registration of the same id by this process. `replaced`: that one
    has another owner, so the handle does not follow to it. `deregistered`: the application has
    ended it by its name, which also ends a shared one.

    It is a draft until it is `made`. `sent`: an agent may have got the call that makes the draft.
    `hold`: it stays held when it is made.

    `repeats`: the instance was there before, and may have another holder. `orphaned`: its caller
    got no handle. `end_at`: the earliest time for the call that ends it.
    """

    spec: LifetimeSpec
    row: Row
    incarnation: int
    renewed: float
    due: float | None = None
    busy: bool = False
    closing: bool = False
    lapsed: bool = False
    deregistered: bool = False
    ended: DiscoError | None = None
    successor: "HeldRegistration | None" = None
    replaced: bool = False
    made: bool = True
    sent: bool = False
    hold: bool = True
    repeats: bool = False
    orphaned: bool = False
    end_at: float = 0.0

    @property
    def key(self) -> HeldKey:
        """Its name among the registrations of its node."""
        return key_of(self.row)

    @property
    def name(self) -> str:
        """Its name for users: `SERVICE/INSTANCE@NODE`."""
        return self.spec.name_of(self.row)

    @property
    def over(self) -> bool:
        """True if it has ended or has a successor."""
        return self.ended is not None or self.successor is not None

    def has_lapsed(self, now: float) -> bool:
        """Return whether its lease has expired, counted from the last renewal."""
        ttl_ms = self.spec.ttl_ms
        return ttl_ms is not None and now - self.renewed > ttl_ms / 1000

    def newest(self) -> "HeldRegistration":
        """Return the last registration of this id."""
        held = self
        while held.successor is not None:
            held = held.successor
        return held

    def current(self) -> "HeldRegistration":
        """Return what its handle changes: the last registration by the same owner."""
        held = self
        while held.successor is not None and not held.replaced:
            held = held.successor
        return held

    def pass_on(self, successor: "HeldRegistration") -> None:
        """Give it a successor. If that is of another owner, an exclusive registration has ended."""
        if self.spec.is_exclusive and self.spec.process != successor.spec.process:
            self.replaced = True
            if _is_open(self):
                self.ended = NoInstance(f"{self.name} now belongs to another owner", field="id")
        self.successor = successor  # last: handles read it without a lock

    def of_handle(self) -> "HeldRegistration":
        """Return what its handle ends: itself, or the last successor if none has a handle."""
        held = self
        while _is_open(held) and held.successor is not None and held.successor.orphaned:
            held = held.successor
        return held

    def confirmed_row(self) -> Row:
        """Return the agent's last answer. Raises if there is none."""
        if not self.made:
            raise self.ended or self.unmade()
        return self.row

    def unmade(self) -> AgentUnavailable:
        """Return the error for what a draft cannot do."""
        return AgentUnavailable(f"{self.name} is not registered: no agent has answered for it")

    def check(self) -> None:
        """Raise an error if it cannot be changed any more."""
        if self.ended is not None:
            raise self.ended
        if self.closing:
            raise NoInstance(f"{self.name} was closed")

    def change(self, call: Call[Row], row: Row, asked: float) -> None:
        """Apply a change that the agent has confirmed; the call was sent at `asked`."""
        if self.spec.is_exclusive and _owner_of(row) != _owner_of(self.row):
            return  # it was a change of its successor
        self.row, self.spec = row, self.spec.changed(call)
        if call.operation in RENEWING:
            self.renewed = asked

    def as_owner(self, call: Call[T]) -> Call[T]:
        """Return a call for this registration, which the agent refuses if it has been replaced."""
        if not self.spec.is_exclusive:
            return call
        return call._replace(if_offered={"owner": _owner_of(self.row)})

    def end_call(self, cause: str | None = None) -> Call[Row]:
        """Return the call that ends it."""
        return self.as_owner(self.spec.end_call(self.row, cause))

    def restore_call(self) -> Call[Row]:
        """Return the call that registers it again with a restarted agent."""
        return self.spec.restore_call(self.row, lapsed=self.lapsed)

    def begin_end(self) -> bool:
        """Announce the call that ends it, while it is `busy`; False: that call must not be made."""
        ENDS.begin(self)  # first: a new registration either sees this, or has made it `over`
        if self.over or not (self.spec.ends_with_handle or self.deregistered):
            ENDS.finish(self)
            return False
        return True


ENDS = Overlaps[HeldRegistration]()
"""The registrations of all clients whose deregistration is under way."""


def _is_open(held: HeldRegistration) -> bool:
    return not held.closing and held.ended is None
