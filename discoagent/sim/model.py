"""The model: every registration and every incarnation of a world with its whole history.

It is independent of the core. The checks compare it with the replicas, and with the record of
everything that an agent showed.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import NamedTuple
from zlib import crc32

from discoagent.core.digest import name_hash
from discoagent.core.effects import EntryEvent
from discoagent.core.entry import Cause, Entry, Key, Kind, MemberRecord, ReplicaId
from discoagent.core.former_peers import FormerPeers
from discoagent.core.kept_instances import KeptInstances
from discoagent.core.membership import Membership, member_entry
from discoagent.core.peer import Peer
from discoagent.core.replica import Replica
from discoagent.core.rule_exchange import RuleExchange
from discoagent.core.traffic import Action, RuleMap
from discoagent.sim.turn_checks import OwnTurn

CHECKPOINT = 64  # steps between two stored states of an incarnation
ACTOR_BYTES = 1_500
IN_MAINTENANCE = b" maint"  # the end of such a body
MEMBER_KEY: Key = (Kind.MEMBER, "", "")


@dataclass(slots=True)
class ModelEntry:
    """One registration over all its versions, and its end.

    `late`: its client did not return in time after a lost store, so the removal was correct
    although the service was still running. `rewound`: its host was restored from a snapshot, in
    which the entry may exist again.
    """

    serial: int
    entry: Entry
    version: int = 0
    ended: Cause | None = None
    late: bool = False
    rewound: bool = False


def serial_of(entry: Entry) -> int:
    """Return the number of the registration that an entry belongs to, which is in its body."""
    assert isinstance(entry.body, bytes)
    return int(entry.body.split(b" ", 1)[0])


def port_of(instance: Entry) -> int:
    """Return the port of an instance. Its successor with the same name and id has the same one."""
    return crc32(f"{instance.name}/{instance.id}".encode())


class BodyReader:
    """The `InstanceReader` of a simulated agent. Each instance has the address of its host."""

    def __init__(self, rules: RuleMap | None = None) -> None:
        self._rules = rules

    def is_usable(self, instance: Entry) -> bool:
        """Return whether an instance may get calls."""
        assert isinstance(instance.body, bytes)
        return not instance.body.endswith(IN_MAINTENANCE)

    def is_paused(self, node: str, instance: Entry) -> bool:
        """Return whether a traffic rule pauses an instance. Its id is its only tag."""
        if self._rules is None:
            return False
        found = self._rules.selecting(instance.name, node, (instance.id,))
        return any(it.action is Action.PAUSE for it in found)

    def tags(self, instance: Entry) -> tuple[str, ...]:
        """Return the tags of an instance."""
        return (instance.id,)

    def ports(self, _endpoint: str, instances: Iterable[Entry]) -> list[tuple[Entry, int]]:
        """Return the usable instances, each with its port."""
        return [(it, port_of(it)) for it in instances if self.is_usable(it)]


class Version(NamedTuple):
    """A registration as it was at some time."""

    registration: ModelEntry
    entry: Entry


def versions(services: dict[Key, ModelEntry]) -> dict[Key, Version]:
    """Return these registrations as they are now."""
    return {key: Version(it, it.entry) for key, it in services.items()}


@dataclass(frozen=True, slots=True)
class StoreCopy:
    """The contents of a state directory: its agent's incarnation, its entries and their clock."""

    incarnation: int = 0
    entries: dict[Key, Version] = field(default_factory=dict)
    clock: int = 0


@dataclass(slots=True)
class ModelReplica:
    """The history of one replica: its state at each clock."""

    replica: ReplicaId
    began: float
    boot: str
    clock: int = 0
    live: dict[int, Entry] = field(default_factory=dict)
    dots: dict[Key, int] = field(default_factory=dict)
    steps: list[tuple[int | None, Entry | None]] = field(default_factory=list)
    checkpoints: list[dict[int, Entry]] = field(default_factory=lambda: [{}])
    settled_at: int | None = None
    said_restart: bool = False
    forked: bool = False  # it was lived more than once, so that no history is its only one
    _recent: dict[int, dict[int, Entry]] = field(default_factory=dict)

    def put(self, entry: Entry) -> None:
        """Add the next step: this entry, which replaces the one with its key."""
        self._step(self.dots.get(entry.key), entry)
        self.dots[entry.key] = self.clock
        if isinstance(entry.body, MemberRecord) and entry.body.settled and not self.settled_at:
            self.settled_at = self.clock

    def withdraw(self, key: Key) -> None:
        """Add the next step: the removal of the entry with this key."""
        self._step(self.dots.pop(key), None)

    def _step(self, gone: int | None, entry: Entry | None) -> None:
        self.clock += 1
        if gone is not None:
            del self.live[gone]
        if entry is not None:
            self.live[self.clock] = entry
        self.steps.append((gone, entry))
        if self.clock % CHECKPOINT == 0:
            self.checkpoints.append(dict(self.live))

    def state_at(self, clock: int) -> dict[int, Entry]:
        """Return the live entries at that clock, by dot."""
        if clock == self.clock:
            return self.live
        known = self._recent.get(clock)
        if known is None:
            known = dict(self.checkpoints[clock // CHECKPOINT])
            for at in range(clock - clock % CHECKPOINT, clock):
                gone, entry = self.steps[at]
                if gone is not None:
                    del known[gone]
                if entry is not None:
                    known[at + 1] = entry
            while len(self._recent) >= CHECKPOINT:
                del self._recent[next(iter(self._recent))]
            self._recent[clock] = known
        return known

    def settled(self, clock: int) -> bool:
        """Return whether the replica was settled at that clock."""
        return self.settled_at is not None and clock >= self.settled_at


class Model:
    """All incarnations and registrations of a world."""

    def __init__(self) -> None:
        self.datacenter = ""  # at the end of each owner, so that entries of two never look alike
        self.lives: dict[ReplicaId, ModelReplica] = {}
        self.registrations: list[ModelEntry] = []
        self.endings: set[tuple[str, Key, Cause]] = set()
        self.names: dict[int, str] = {}
        self.forget_requests: set[ReplicaId] = set()  # incarnations that an operator has forgotten
        self.closings: set[tuple[str, Cause]] = set()  # nodes that left, with the cause
        self.forked: set[str] = set()  # nodes that used an incarnation more than once
        self.cloned: set[str] = set()  # nodes whose name more than one host has
        self.rolled_back = float("-inf")  # when the memory of a host was last restored
        self._number = 0

    def begin(self, replica: ReplicaId, now: float, boot: str) -> ModelReplica:
        """Record a new incarnation."""
        self.names[name_hash(replica.node)] = replica.node
        life = ModelReplica(replica, now, boot)
        if replica in self.lives:
            return self.relive(life, now)
        self.lives[replica] = life
        return life

    def relive(self, life: ModelReplica, now: float) -> ModelReplica:
        """Note that an incarnation is lived once more, from this state on."""
        life.said_restart |= self.lives[life.replica].said_restart
        life.forked, life.began = True, now
        self.forked.add(life.replica.node)
        self.lives[life.replica] = life
        return life

    def register(self, kind: Kind, name: str, instance: str, owner: bytes) -> ModelEntry:
        """Record a new registration."""
        serial = len(self.registrations)
        entry = Entry(kind, name, instance, owner + self.datacenter.encode(), b"%d 0" % serial)
        registration = ModelEntry(serial, entry)
        self.registrations.append(registration)
        return registration

    def update(self, registration: ModelEntry, *, usable: bool = True) -> Entry:
        """Record a change of a registration, and return its new version."""
        registration.version += 1
        old = registration.entry
        body = b"%d %d" % (registration.serial, registration.version)
        body += b"" if usable else IN_MAINTENANCE
        registration.entry = Entry(old.kind, old.name, old.id, old.owner, body)
        return registration.entry

    def end(self, node: str, registration: ModelEntry, cause: Cause) -> None:
        """Record the end of a registration."""
        registration.ended = cause
        self.endings.add((node, registration.entry.key, cause))

    def of(self, entry: Entry) -> ModelEntry:
        """Return the registration that an entry is a version of."""
        return self.registrations[serial_of(entry)]

    def cause(self, word: str) -> Cause:
        """Return a unique cause: its time is a counter.

        Of 32 causes in a row 8 have a large actor, so that the changes of one turn may exceed a
        message.
        """
        self._number += 1
        actor = b"a" * ACTOR_BYTES if self._number % 32 < 8 else b""
        return Cause(word, actor, self._number)


# ---- what the agents showed


class CheckFailed(AssertionError):  # noqa: N818 - a name for what happened
    """A check failed.

    `check` is its name, `node` the replica that made the step, `detail` what was found.
    """

    def __init__(self, check: str, node: str, detail: str) -> None:
        super().__init__(f"{check} at {node}: {detail}")
        self.check = check
        self.node = node
        self.detail = detail


class WatcherPosition(NamedTuple):
    """The position of a watcher of one node, and the entries that it had seen by then."""

    position: tuple[int, int]
    shown: dict[Key, Entry]


@dataclass(slots=True)
class Observer:
    """Everything that one incarnation of an agent has shown, according to its effects."""

    shown: dict[str, dict[Key, Entry]] = field(default_factory=dict)  # by node; no node is empty
    buried: set[int] = field(default_factory=set)  # registrations whose end it has shown
    peaks: dict[str, tuple[int, int]] = field(default_factory=dict)
    unsettled_since: dict[str, float] = field(default_factory=dict)
    heard: dict[ReplicaId, float] = field(default_factory=dict)
    learned: dict[ReplicaId, float] = field(default_factory=dict)  # when it became known
    ghosts: dict[str, float] = field(default_factory=dict)  # by node: visible after its end since
    removing: set[str] = field(default_factory=set)  # nodes with leftovers after the last step
    keeping: dict[str, Peer] = field(default_factory=dict)  # with kept instances at the last step
    unjustified: dict[tuple[str, Key, str], float] = field(default_factory=dict)  # see `kept.py`
    tokens: dict[str, WatcherPosition] = field(default_factory=dict)
    events: list[EntryEvent] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The memory of a virtual machine, with its agent and the processes of its services."""

    clock: float
    boot: str
    store: int
    replica: Replica | None
    life: ModelReplica | None
    observer: Observer
    services: dict[Key, Version]
    links: list[str]
    flushed: int
    forget_requests: dict[Key, None]
    former: FormerPeers
    exchange: RuleExchange | None = None  # in worlds with traffic rules
    maintenance: tuple[float | None, frozenset[Key]] = (None, frozenset())  # in those with turns
    own_turn: OwnTurn | None = None  # the same


def settled_entry(record: MemberRecord) -> Entry:
    """Return the entry that `settle` adds."""
    return member_entry(replace(record, settled=True))


def members_of(replica: Replica) -> Membership:
    """Return the membership of a replica, a private attribute. Checks need more than users."""
    return replica._members  # noqa: SLF001


def kept_instances_of(replica: Replica) -> KeptInstances:
    """Return the instances that a replica keeps for lost peers."""
    return replica._detector.kept_instances  # noqa: SLF001


def clock_of(replica: Replica) -> float:
    """Return the protocol's time, which stands still during a pause."""
    return replica._clock.now  # noqa: SLF001
