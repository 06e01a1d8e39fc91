"""Isolation: while most peers are silent, verdicts wait, up to a limit."""

import pytest

from discoagent.core.effects import Effect, NodeState, StateChanged
from discoagent.core.entry import ReplicaId
from discoagent.core.failure_detector import FailureDetector
from discoagent.core.isolation import Isolation
from discoagent.core.membership import Membership
from discoagent.core.messages import Heartbeat
from discoagent.core.peer import Peer
from discoagent.core.timing import Timing

ALIVE, SUSPECT, DOWN = NodeState.ALIVE, NodeState.SUSPECT, NodeState.DOWN
DOUBT = "; most other nodes are silent too: this one may be cut off"


@pytest.fixture
def peers(members: Membership) -> list[Peer]:
    """Return five peers with a sign at 10 s."""
    for number in range(5):
        replica = ReplicaId(f"n{number}", 1)
        members.learn(replica, f"n{number}:1", 0.0, 10.0, direct=True)
    return list(members.peers.values())


def hear(peers: list[Peer], at: float) -> None:
    """Record a sign of these peers."""
    for peer in peers:
        peer.liveness.direct_at = at


def changes(effects: list[Effect]) -> list[tuple[str, NodeState, str]]:
    """Return the verdicts of a tick."""
    return [
        (it.replica.node, it.after, it.evidence) for it in effects if isinstance(it, StateChanged)
    ]


def test_more_than_half(detector: FailureDetector, peers: list[Peer]) -> None:
    """Three of five; two are not."""
    hear(peers[:3], 12.0)
    detector.tick(12.25)
    assert not detector.isolation_guard.is_isolated

    detector.tick(14.25)
    assert detector.isolation_guard.isolation(15.0) == Isolation(0.75, 5, 5, 5.0)


def test_a_verdict_waits(detector: FailureDetector, peers: list[Peer]) -> None:
    """Verdicts wait for the sum of both times, and the evidence gives the reason."""
    hear(peers[:1], 26.0)
    detector.tick(12.25)

    assert changes(detector.tick(14.25)) == []
    silent = "silent for 4.2 s, here and at all peers that were asked"
    assert [peer.state_reason for peer in peers[1:]] == [silent + DOUBT] * 4
    assert changes(detector.tick(27.0)) == []
    assert [(node, state) for node, state, _ in changes(detector.tick(27.25))] == [
        (f"n{number}", DOWN) for number in (1, 2, 3, 4)
    ]
    detector.tick(27.5)
    assert not detector.isolation_guard.is_isolated


def test_an_alive_peer_that_is_due_waits_as_suspect(
    detector: FailureDetector, peers: list[Peer]
) -> None:
    """The peer is due to be down before it was ever suspect: it becomes suspect now."""
    detector.tick(12.25)
    peers[0].state = ALIVE

    changed = changes(detector.tick(14.25))

    assert [(node, state) for node, state, _ in changed] == [("n0", SUSPECT)]


def test_the_rest_is_given_a_moment(detector: FailureDetector, peers: list[Peer]) -> None:
    """Counted from when half were back."""
    detector.tick(12.25)
    hear(peers[:3], 20.0)

    assert [node for node, _, _ in changes(detector.tick(20.0))] == ["n0", "n1", "n2"]
    assert detector.isolation_guard.isolation(20.0) is None
    hear(peers[:3], 22.0)
    assert changes(detector.tick(21.75)) == []
    assert [node for node, _, _ in changes(detector.tick(22.0))] == ["n3", "n4"]


def test_peers_that_go_down_one_by_one_stay_down(members: Membership, peers: list[Peer]) -> None:
    """Each one that goes down leaves fewer peers to count; that must not revive any."""
    detector = FailureDetector(members)
    hear(peers[3:], 10.5)
    detector.tick(12.75)

    assert [node for node, _, _ in changes(detector.tick(27.25))] == ["n0", "n1", "n2"]
    assert [node for node, _, _ in changes(detector.tick(27.5))] == ["n3", "n4"]


def test_too_few_are_left(
    members: Membership, detector: FailureDetector, peers: list[Peer]
) -> None:
    """Two of five leave. The remaining three are fewer than four, so no verdict waits."""
    detector.tick(12.25)
    for peer in peers[:2]:
        members.leave(peer, members.cause("node-left"), 13.0)

    assert [node for node, _, _ in changes(detector.tick(14.25))] == ["n2", "n3", "n4"]


def test_a_mute_port_is_dialled_less_often(detector: FailureDetector, peers: list[Peer]) -> None:
    """It is given longer until its last answer counts for nothing."""
    for peer in peers[:3]:
        peer.port.is_mute, peer.port.refused_at = True, 11.0
    detector.tick(13.5)
    assert not detector.isolation_guard.is_isolated

    detector.tick(15.25)
    assert detector.isolation_guard.is_isolated


def test_off(members: Membership, peers: list[Peer]) -> None:
    """Without a grace there is no guard."""
    members.timing = Timing(isolation_grace=0.0)
    detector = FailureDetector(members)
    detector.tick(12.25)

    assert not detector.isolation_guard.is_isolated
    assert len(changes(detector.tick(14.25))) == 5


def test_a_beat_counts_at_once(detector: FailureDetector, peers: list[Peer]) -> None:
    """A beat revives its peer even before the next count."""
    detector.tick(12.25)
    detector.on_heartbeat(peers[0], Heartbeat(0, 1, 1, 0, 0, 0, 0), 13.0)

    assert peers[0].state is ALIVE
