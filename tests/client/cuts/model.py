"""What the manual promises for one id that several handles and clients of a process register."""

from dataclasses import dataclass, field

# The model leaves these outcomes open, and checks the id again after its next `register`.
CANCELLED_REPLACEMENT = "a cancelled `register` replaces another owner"
CANCELLED_SHARED = "a cancelled `register` is shared"
CANCELLED_AFTER_LOSS = "a cancelled `register` follows a removal that the holder has not seen"
COMPETING_OWNERS = "a draft races with another client's request for a different owner"
LOST_STATE = "the agent loses its state after a change that the holder has not seen"


@dataclass(eq=False)
class Claim:
    """One call of `register` or `track`. Its `port` is unique, and so identifies it in a list."""

    caller: object
    lifetime: str
    port: int
    hold: bool = True
    replace: bool = False
    handle: object = None  # None if the call was cancelled
    is_closed: bool = False
    is_released: bool = False  # its client is closed

    @property
    def owner(self):
        return "process" if self.lifetime == "shared" else self.lifetime

    @property
    def is_exclusive(self):
        return self.lifetime in ("process", "pid")

    @property
    def ends_with_client(self):
        return self.hold and self.lifetime in ("process", "lease")

    def may_remove(self, owner):
        """Return whether its `close` removes an instance of this owner."""
        if self.lifetime == "lease":
            return owner not in ("pid", "rival")
        return self.lifetime == "static" or (self.is_exclusive and owner == self.owner)


@dataclass(eq=False)
class Slot:
    """The expected state of one instance or presence meta."""

    id: str
    owner: str | None = None  # None: it is not listed
    ports: set = field(default_factory=set)  # it has one of these
    newest: Claim | None = None
    closers: list = field(default_factory=list)  # the claims whose handles end `newest`
    is_disturbed: bool = False  # it was changed behind the back of `newest`
    is_forgotten: bool = False  # the agent has lost its state since `newest`
    drafts: dict = field(default_factory=dict)  # by caller, the newest last
    exemption: str | None = None

    @property
    def is_open(self):
        """True if the newest registration is in effect."""
        if self.exemption or self.is_disturbed or not self.owner:
            return False
        return not self.newest.is_closed

    @property
    def is_held(self):
        return self.is_open and self.newest.hold and not self.newest.is_released

    @property
    def has_unaware_holder(self):
        return self.is_disturbed and self.newest and self.newest.hold and not self.newest.is_closed

    def conflicts(self, claim):
        return self.owner not in (None, claim.owner) and not claim.replace

    def register(self, claim):
        self.owner, self.ports = claim.owner, {claim.port}
        self.newest, self.closers = claim, [claim]
        self.is_disturbed, self.is_forgotten, self.exemption = False, False, None

    def cancel(self, claim):
        """A cancelled `register` is undone, unless it repeats an existing registration."""
        if self.exemption or self.conflicts(claim):
            return
        if self.owner == claim.owner:
            closers = [it for it in self.closers if not it.is_closed and not it.handle.lost]
            self.register(claim)
            self.closers = closers
        elif self.owner:
            self.exemption = CANCELLED_REPLACEMENT
        elif claim.lifetime == "shared":
            self.exemption = CANCELLED_SHARED
        elif self.has_unaware_holder:
            self.exemption = CANCELLED_AFTER_LOSS
        else:
            self.newest, self.closers = None, []

    def update(self, port):
        if not (self.owner or self.exemption):  # the handle has restored it to a restarted agent
            assert self.is_forgotten, "an update has succeeded without an instance"
            self.owner, self.is_disturbed = self.newest.owner, False
        self.ports = {port}

    def disturb(self, owner, port=None):
        self.owner, self.ports, self.is_disturbed = owner, {port}, True

    def close(self, claim):
        if self.drafts.get(claim.caller) is claim:
            del self.drafts[claim.caller]
        elif claim in self.closers and not claim.is_closed:
            self._end_newest()
            claim.is_closed = True

    def deregister(self, caller):
        self.disturb(None)
        for claim in (self.newest, *self.closers):
            if claim and claim.caller is caller and claim.hold:
                claim.is_closed = True

    def close_client(self, caller):
        self.drafts.pop(caller, None)
        if self.newest and self.newest.caller is caller:
            if self.newest.ends_with_client:
                self._end_newest()
            self.newest.is_released = True
        self.closers = [it for it in self.closers if it.caller is not caller]

    def _end_newest(self):
        if not self.newest.is_closed and self.newest.may_remove(self.owner):
            self.owner = None
        self.newest.is_closed = True

    def lose_state(self):
        """The agent has started without its state, so only a holder brings the instance back."""
        self.is_forgotten = True
        if self.has_unaware_holder:
            self.exemption = LOST_STATE
        elif not self.is_held:
            self.disturb(None)

    def send_drafts(self, former_owner):
        """The agent answers again. `former_owner` had the instance before the outage."""
        drafts, self.drafts = list(self.drafts.values()), {}
        if not drafts:
            return
        owners = {former_owner, *(it.owner for it in drafts)} - {None}
        callers = {it.caller for it in (*drafts, self.newest) if it}
        if len(owners) > 1 and len(callers) > 1:
            self.exemption = COMPETING_OWNERS
        elif not (self.exemption or self.conflicts(drafts[-1])):
            # Another client's draft or restoration may arrive last, with its own values.
            restored = self.ports if self.is_forgotten and len(callers) > 1 else set()
            self.register(drafts[-1])
            self.ports |= restored | {it.port for it in drafts}
