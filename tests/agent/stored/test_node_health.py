"""When the node's row must be written. `tests/agent/registry` has what the row means."""

from discoagent.agent.stored.node_health import StoredNode
from discoagent.agent.stored.turn import StoredTurn

TURN = StoredTurn("h1", 7, {}, 20_000, until_boot=True)


def test_the_row_is_written_when_the_turn_begins_or_ends_and_not_otherwise():
    node, seen = StoredNode(), []

    for turn in (None, TURN, TURN, None):
        node.set_turn(turn)
        seen.append((node.turn, node.changed))
        node.changed = False  # as a commit does

    assert seen == [(None, False), (TURN, True), (TURN, False), (None, True)]
