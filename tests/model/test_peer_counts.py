"""The counts of peers in a status, whose members include the agent itself."""

import pytest

from discoagent.model.peer_counts import PeerCounts


@pytest.mark.parametrize(
    ("members", "most_are_lost", "all_are_down"),
    [
        ({}, False, False),
        ({"alive": 1}, False, False),
        ({"alive": 1, "left": 3}, False, False),
        ({"alive": 1, "down": 1}, False, True),
        ({"alive": 1, "down": 2, "left": 3}, True, True),
        ({"alive": 1, "down": 1, "restarting": 1}, True, False),
        ({"alive": 1, "down": 1, "suspect": 1}, True, False),
        ({"alive": 2, "down": 2}, True, False),
        ({"alive": 3, "down": 2}, False, False),
    ],
)
def test_lost_peers(members, most_are_lost, all_are_down):
    peers = PeerCounts.from_status({"members": members})

    assert (peers.most_are_lost, peers.all_are_down) == (most_are_lost, all_are_down)


def test_most_are_down_only_if_they_outnumber_the_others_and_this_agent():
    assert PeerCounts(down=2).most_are_down
    assert PeerCounts(alive=1, down=3).most_are_down
    assert not PeerCounts(down=1).most_are_down
    assert not PeerCounts(suspect=1, restarting=1, down=3).most_are_down
