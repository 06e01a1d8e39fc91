"""Peers: the record of another node's incarnation, questions to it, and forgotten incarnations."""

from dataclasses import dataclass, field
from typing import NamedTuple

from discoagent.core.effects import ACCEPTING, DialOutcome, NodeState
from discoagent.core.entry import ReplicaId
from discoagent.core.node import Node

NEVER = float("-inf")
PRESENT = (NodeState.ALIVE, NodeState.SUSPECT, NodeState.RESTARTING)


@dataclass(slots=True)
class Peer:
    """The current incarnation of another node. Times are seconds of the witnessed clock.

    Below, a *sign* is evidence that the node is alive: a new heartbeat, or an answer to a question.
    """

    replica: ReplicaId
    endpoint: str
    node: Node
    state: NodeState = NodeState.ALIVE
    since: float = 0.0  # when the state began
    heard: float = NEVER  # the last heartbeat that arrived here
    reported: float = NEVER  # the last heartbeat that another node reported
    answered: float = NEVER  # when the last question that it answered was sent
    beat: int = 0
    welcomed: bool = False  # one of us has answered a Hello of the other
    evidence: str = ""
    met: bool = False  # a message of this node arrived here, in any incarnation
    key: str = ""  # its node's public key, if there is one
    key_outdated: bool = False  # it returned after it was down, and has not shown its key since
    quarantined: str = ""  # why its changes are ignored, if they are
    needs_scan: bool = False  # the changes that we lack of it exceeded a budget
    stored: int = 0  # approximate bytes of its entries
    floor: int = 0  # a forgotten node that returned is visible from this clock on
    former: tuple[int, int] | None = None  # its previous incarnation, and that one's last change

    # a failed host, or only a stopped agent? `seen` is on the shell's clock, which never pauses
    seen: float = NEVER  # the last sign
    refused: float = NEVER  # its port last refused a connection, or was mute
    gone: float = NEVER  # the first of these refusals since the last sign
    mute: bool = False  # the last of these: it accepted a connection and sent nothing
    accepted: float = NEVER  # its port last accepted a connection while it was silent
    unreachable: float = NEVER  # the first of the dials in a row that its host did not answer
    kept: bool = False  # it went down, and its connections stayed open
    farewell: bool = False  # this incarnation announced that it stops
    dialling: float = NEVER  # when the pending connection attempt began
    dialled: float = NEVER
    questioned: float = NEVER  # when it was last sent a probe
    arrived: int = 0  # the highest beat that arrived here, even if it was known
    arrival: float = NEVER  # when it arrived
    redialled: float = NEVER
    redials: int = 0  # since a heartbeat arrived here
    indirect_reports: "dict[str, IndirectReport]" = field(default_factory=dict)  # by reporting node

    # further evidence for `discoctl why`, on the shell's clock
    spoke: float = NEVER  # when its last heartbeat or greeting arrived
    reported_by: str = ""  # the node whose report had the latest heartbeat
    reported_at: float = NEVER  # when that node received it
    refuser: str = ""  # the node that saw its port refuse; "": this one
    port: DialOutcome | None = None  # the outcome of the last connection attempt
    ported: float = NEVER  # when that ended

    # its digests compared with ours, for anti-entropy
    set_differs: int = 0
    still: int = 0
    last_vectors: tuple[int, int] = (0, 0)
    last_digests: tuple[int, int] = (0, 0)
    ask_after: float = 0.0
    back_off: float = 0.0

    hash_differs: int = 0
    held: int = 0  # our clock of its chain when its last heartbeat arrived

    def begin(self, replica: ReplicaId) -> None:
        """Reset everything that was known of the previous incarnation."""
        self.key_outdated |= self.state not in PRESENT
        self.replica = replica
        self.beat = self.floor = self.arrived = self.held = 0
        self.arrival = NEVER
        self.heard = self.reported = self.answered = self.seen = self.refused = self.gone = NEVER
        self.accepted = self.unreachable = NEVER
        self.farewell = self.mute = self.welcomed = False
        self.dialling = self.dialled = NEVER
        self.indirect_reports.clear()
        self.spoke = self.reported_at = self.ported = NEVER
        self.reported_by = self.refuser = ""
        self.port = None
        self.hash_differs = 0
        self.quarantined, self.needs_scan = "", False

    @property
    def sign(self) -> float:
        """The time of the latest evidence that it is alive: a heartbeat, a report or an answer."""
        return max(self.heard, self.reported, self.answered)

    @property
    def host_seen(self) -> float:
        """The time of the latest connection attempt that its host answered, in any way."""
        return max(self.refused, self.accepted)

    @property
    def accepts(self) -> bool:
        """True if its port accepted the last connection attempt."""
        return self.port in ACCEPTING

    @property
    def shows(self) -> bool:
        """True if its entries may be visible."""
        return self.state in PRESENT and self.node.chain.clock >= self.floor


class PendingQuestion(NamedTuple):
    """A question that waits for its answer: when it was sent, on both clocks, and to which peer.

    `names` are the nodes that a probe asks about.
    """

    number: int
    at: float
    real: float
    target: str
    names: tuple[str, ...] = ()


class IndirectReport(NamedTuple):
    """A witness's report on a peer: the time of our question, and the witness's answer."""

    asked: float
    beat: int
    age: float
    refused_ms: int


@dataclass(frozen=True, slots=True)
class ForgottenMember:
    """The record of a forgotten incarnation, so that outdated reports cannot bring it back."""

    endpoint: str
    incarnation: int
    clock: int
    beat: int
    closed: bool

    def bans(self, replica: ReplicaId, *, direct: bool) -> bool:
        """Return whether this incarnation must not return.

        It returns with a direct message of its own, but not by reports. After a leave it never
        returns.
        """
        if replica.incarnation > self.incarnation:
            return False
        return not direct or replica.incarnation < self.incarnation or self.closed
