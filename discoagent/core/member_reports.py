"""Reports on the known nodes, for peers that ask and for users."""

from dataclasses import dataclass, replace
from typing import NamedTuple

from discoagent.core.effects import NodeState
from discoagent.core.entry import Kind, MemberRecord, ReplicaId
from discoagent.core.membership import Membership
from discoagent.core.messages import MemberReport, Notice, Standing
from discoagent.core.peer import NEVER, PRESENT, Peer
from discoagent.core.verdict import has_no_agent

AGE_MAX = 1e9  # seconds; the maximum that is reported
REPORTS_PER_SECOND = 1_000  # in lists of all members; as many may come at once
STANDINGS = {
    NodeState.ALIVE: Standing.ALIVE,
    NodeState.SUSPECT: Standing.SUSPECT,
    NodeState.RESTARTING: Standing.RESTARTING,
    NodeState.LEFT: Standing.LEFT,
    NodeState.DOWN: Standing.DOWN,
}


@dataclass(frozen=True, slots=True)
class MemberView:
    """A node for `members`. `heard`: seconds since the last sign of it; 0 for this node."""

    replica: ReplicaId
    endpoint: str
    state: NodeState
    instances: int
    heard: float
    record: MemberRecord | None
    evidence: str = ""
    key: str = ""
    quarantined: str = ""


class Progress(NamedTuple):
    """How far a visible node is known here.

    `complete`: its entries are not those of half a handover. `lacking`: steps of it are known to be
    missing. `sign`: when it last gave one, on the shell's clock.
    """

    incarnation: int
    clock: int
    complete: bool
    lacking: bool
    sign: float
    endpoint: str
    record: MemberRecord | None


class Contact(NamedTuple):
    """How a present peer is heard.

    `silence`: the seconds since a heartbeat of it arrived here. `agrees`: that heartbeat had our
    digests, so the peer lacks nothing that this node has.
    """

    endpoint: str
    silence: float
    agrees: bool


class PeerView(NamedTuple):
    """The current incarnation of a peer. It has no `features` until its record has arrived."""

    replica: ReplicaId
    endpoint: str
    state: NodeState
    features: tuple[str, ...]


class ReportBudget:
    """Paces lists of all members: one for each peer would cost the square of the cluster's size."""

    def __init__(self) -> None:
        self._spent_until = NEVER

    def allows(self, now: float) -> bool:
        """Return whether there is room for another list."""
        return self._spent_until < now + 1

    def spend(self, reports: int, now: float) -> None:
        """Count a list."""
        self._spent_until = max(self._spent_until, now) + reports / REPORTS_PER_SECOND


def name_in_use(node: str, endpoint: str, age: float) -> str:
    """Return the reason for refusing a node name, last seen in use `age` seconds ago."""
    return (
        f"node name {node} is in use at {endpoint}, last seen {age:.1f} s ago: a running host has "
        "this name, so set another `node` on the new one"
    )


def same_address(node: str) -> str:
    """Return the reason for ending an agent whose name and endpoint another agent has."""
    return (
        f"node: another agent with the name {node} advertises the same address; set another "
        "`node` for one of them, or its own `advertise` address"
    )


def member_reports(members: Membership, asker: ReplicaId, now: float) -> tuple[MemberReport, ...]:
    """Return reports on all present nodes that made contact with this one, with ages.

    The asker itself is left out, unless we know another incarnation of it: then its clock was set
    back, or another node has its name.
    """
    return tuple(
        _member_report(members, peer, now)
        for peer in members.peers.values()
        if peer.state in PRESENT and peer.has_made_contact and peer.replica != asker
    )


def later_incarnation(
    members: Membership, asker: ReplicaId, endpoint: str
) -> tuple[MemberReport, ...]:
    """Return a report if the asker must take a higher incarnation, else nothing.

    Either a later one of it is known, which is down, left or forgotten: the asker's clock was set
    back. Or the asker's own has left, and a snapshot of its host was restored since. The report has
    the asker's own endpoint and the maximum age, which means that no other agent is running.
    """
    age = _milliseconds(AGE_MAX)
    if members.has_left(asker):
        return (MemberReport(asker, endpoint, 0, Standing.LEFT, age),)
    peer, latest = members.peers.get(asker.node), members.latest(asker.node)
    if latest <= asker.incarnation or (peer is not None and peer.state in PRESENT):
        return ()
    return (MemberReport(ReplicaId(asker.node, latest), endpoint, 0, Standing.SUSPECT, age),)


def former_incarnation(members: Membership, asker: ReplicaId) -> tuple[MemberReport, ...]:
    """Return a report on the incarnation that the asker has replaced here, if there was one.

    Its clock is that of the last change of an entry: the asker's store must not be older.
    """
    peer = members.peers.get(asker.node)
    if peer is None or peer.replica != asker or peer.former_position is None:
        return ()
    incarnation, clock = peer.former_position
    former = ReplicaId(asker.node, incarnation)
    return (MemberReport(former, peer.endpoint, clock, Standing.SUSPECT, _milliseconds(AGE_MAX)),)


def member_report(members: Membership, node: str, now: float) -> MemberReport | None:
    """Return our report on a node that is present or has left; None if it is down or unknown.

    Leaves are reported because a farewell may not reach all peers.
    """
    peer = members.peers.get(node)
    if peer is None or peer.state is NodeState.DOWN:
        return None
    return _member_report(members, peer, now)


def notice(members: Membership, peer: Peer, now: float) -> Notice:
    """Return a notice to a peer about its state as seen here, also before it was forgotten."""
    report = _member_report(members, peer, now)
    return Notice(replace(report, clock=max(report.clock, peer.min_visible_clock)))


def hidden_notice(members: Membership, replica: ReplicaId, now: float) -> Notice | None:
    """Return what notifies a peer that it is down or forgotten here; None if it is neither."""
    peer, former = members.peers.get(replica.node), members.forgotten.get(replica.node)
    if peer is not None:
        down = peer.replica == replica and peer.state is NodeState.DOWN
        return notice(members, peer, now) if down else None
    if former is None or not former.endpoint or former.bans(replica, direct=True):
        return None
    clock, beat = former.clock, former.beat
    if former.incarnation != replica.incarnation:
        clock = beat = 0
    age = _milliseconds(AGE_MAX)
    return Notice(MemberReport(replica, former.endpoint, clock, Standing.DOWN, age, beat))


def _member_report(members: Membership, peer: Peer, now: float) -> MemberReport:
    """Return a report on a peer. Its ages are real time, including our own pauses.

    RESTARTING without a refusal means that the peer announced it. If there was a sign after the
    refusal, or if our own pause voided the refusal, the peer is alive, even if no tick has updated
    its state yet.
    """
    refused = has_no_agent(peer, members.timing)  # a report has no flag for a mute port
    returned = peer.state is NodeState.RESTARTING and not (peer.liveness.is_stopping or refused)
    return MemberReport(
        peer.replica,
        peer.endpoint,
        peer.node.chain.clock,
        Standing.ALIVE if returned else STANDINGS[peer.state],
        _milliseconds(members.now_real - peer.liveness.alive_at_real),
        peer.liveness.beat,
        _milliseconds(now - peer.port.refused_at) if refused else -1,
    )


def views(members: Membership, now: float) -> list[MemberView]:
    """Return all known nodes for users, this one included, sorted."""
    mine = members.me.count(Kind.SERVICE)
    own = MemberView(members.id, members.endpoint, NodeState.ALIVE, mine, 0.0, members.own.record)
    others = (view_of(peer, now) for peer in members.peers.values())
    return sorted([own, *others], key=lambda view: view.replica)


def view_of(peer: Peer, now: float) -> MemberView:
    """Return another node for users."""
    return MemberView(
        peer.replica,
        peer.endpoint,
        peer.state,
        peer.node.count(Kind.SERVICE),
        max(0.0, min(now - peer.liveness.alive_at, AGE_MAX)),
        peer.node.chain.record,
        peer.state_reason,
        peer.public_key,
        peer.quarantine_reason,
    )


def _milliseconds(seconds: float) -> int:
    return max(0, round(min(seconds, AGE_MAX) * 1000))
