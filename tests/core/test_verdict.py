"""The rows of the verdict's table, with the default timing."""

from copy import deepcopy

import pytest

from discoagent.core.effects import NodeState
from discoagent.core.node import Node
from discoagent.core.peer import Liveness, Peer, PortEvidence
from discoagent.core.timing import Timing
from discoagent.core.verdict import down_at, judge
from tests.core.vocabulary import B

ALIVE, SUSPECT, RESTARTING = NodeState.ALIVE, NodeState.SUSPECT, NodeState.RESTARTING
REFUSES = {"refused_since": 1.0, "refused_at": 2.0}
THEN_FAILS = {**REFUSES, "dialled_at": 3.0, "unreachable_since": 3.0}


def peer_with(port, *, is_stopping=False):
    """Return a peer whose last heartbeat came at 0, and its farewell at 0.5."""
    peer = Peer(B, "b:1", Node(B), RESTARTING if is_stopping else ALIVE, state_since=0.5)
    peer.liveness = Liveness(direct_at=0.0, is_stopping=is_stopping)
    peer.port = PortEvidence(**port)
    return peer


@pytest.mark.parametrize(
    ("peer", "until_then", "last", "reason"),
    [
        (peer_with({}, is_stopping=True), RESTARTING, 15.5, "did not return"),
        (peer_with(THEN_FAILS, is_stopping=True), RESTARTING, 6.0, "host is gone"),
        (peer_with(REFUSES), RESTARTING, 16.0, "refuses connections"),
        (peer_with({**REFUSES, "refused_since": 2.0, "is_mute": True}), RESTARTING, 16.0, "sends"),
        (peer_with(THEN_FAILS), RESTARTING, 6.0, "host is gone"),
        (peer_with({"accepted_at": 2.0}), SUSPECT, 16.0, "all peers that were asked"),
        (peer_with({}), SUSPECT, 4.0, "all peers that were asked"),
    ],
)
def test_a_peer_is_down_just_after_the_predicted_time(peer, until_then, last, reason):
    before = deepcopy((peer.state, peer.liveness, peer.port))

    assert down_at(peer, Timing()) == last
    assert judge(peer, Timing(), last)[0] is until_then
    state, given = judge(peer, Timing(), last + 0.01)
    assert state is NodeState.DOWN
    assert reason in given
    assert (peer.state, peer.liveness, peer.port) == before


def test_a_silent_peer_is_alive_until_suspect_after():
    assert [judge(peer_with({}), Timing(), at)[0] for at in (2.0, 2.01)] == [ALIVE, SUSPECT]
