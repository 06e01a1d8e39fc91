"""The rule by which a synthetic peer would set a restarting agent `down`."""

import pytest

from tests.benchmarks.kit.restart import Outcome, View


@pytest.mark.parametrize(
    ("hello", "beats", "now", "down"),
    [
        (114, [117, 120], 123, 0),
        (116, [117], 118, 1),  # it returns late
        (None, [], 114, 0),
        (None, [114], 116, 1),  # heartbeats are no return
        (101, [106], 107, 1),  # its first heartbeat is late
        (101, [102, 107], 108, 1),
        (101, [102], 107, 1),  # the silence lasts
    ],
)
def test_a_peer_sets_it_down(hello, beats, now, down) -> None:
    """The agent says farewell at 100 s."""
    view = View()
    view.greeted(1, 50)
    view.stopped(100)
    if hello:
        view.greeted(2, hello)
    for at in beats:
        view.beat(2, at)

    assert Outcome.of([view], now).down == down
