"""For how long the address of a peer is stored and dialled, and how often."""

from collections import Counter

from discoagent.core.effects import NodeState, StateChanged
from discoagent.core.entry import ReplicaId
from discoagent.core.former_peers import DIAL_INTERVAL, FORMER_MAX, LATEST, FormerPeers
from discoagent.core.member_reports import MemberView

DAY = 24 * 3_600_000


def members(**states):
    return [
        MemberView(ReplicaId(node, 1), f"{node}:1", NodeState(state), 0, 0.0, None)
        for node, state in {"a": "alive", **states}.items()
    ]


def table_of(**days):
    return FormerPeers("a", [(f"{node}:1", node, day * DAY) for node, day in days.items()])


def stored(table):
    return "".join(node for _, node, _ in table.rows())


def test_a_start_dials_the_latest_first():
    table = FormerPeers("a", [(f"n{it}:1", f"n{it}", it) for it in range(100)])

    assert table.due(0) == [f"n{99 - it}:1" for it in range(FORMER_MAX)]


def test_later_they_are_dialled_slowly_and_in_turn():
    table = FormerPeers("a", [(f"n{it}:1", f"n{it}", -it) for it in range(FORMER_MAX)])
    table.due(0)
    dials = Counter(at for quarter in range(20, 420) for at in table.due(quarter / 4))

    assert (len(dials), dials.total()) == (FORMER_MAX, 200)
    assert {dials[f"n{it}:1"] for it in range(LATEST)} == {100 / DIAL_INTERVAL}


def test_a_restart_does_not_slow_the_dials_before_forget_after():
    table = table_of(b=1)
    table.resume(0, DAY + 7_000, forget_after=10)

    assert [second for second in range(13) if table.due(second)] == [0, 1, 2, 7, 12]


def test_an_awaited_one_is_dialled_each_second():
    table = table_of(b=1, c=1)
    dials = Counter(at for second in range(10) for at in table.due(second, {"b:1"}))

    assert dials == {"b:1": 10, "c:1": 2}


def test_a_peer_that_has_left_or_moved_is_dropped_and_a_member_is_not_dialled():
    table = FormerPeers("a", [("b:2", "b", 1), ("c:1", "c", 1), ("d:1", "d", 1)])
    table.update(members(b="alive", c="left", d="down"), DAY)
    assert table.due(0) == []

    table.update(members(b="alive"), DAY)
    assert (stored(table), table.due(10)) == ("bd", ["d:1"])


def test_a_peer_that_an_operator_forgets_is_dialled_but_not_stored():
    table = table_of(b=1, c=1)
    table.changed(
        StateChanged(ReplicaId("c", 1), NodeState.DOWN, NodeState.FORGOTTEN, "", by_operator=True)
    )
    table.update(members(b="alive"), DAY)
    assert (stored(table), table.due(0)) == ("b", ["c:1"])

    table.update(members(b="alive", c="alive"), DAY)
    assert stored(table) == "bc"


def test_a_peer_that_leaves_and_is_forgotten_between_two_updates_is_dropped():
    table, c = table_of(b=1, c=1), ReplicaId("c", 1)
    table.changed(StateChanged(c, NodeState.ALIVE, NodeState.LEFT, "it left the cluster"))
    table.changed(StateChanged(c, NodeState.LEFT, NodeState.FORGOTTEN, "", by_operator=True))
    table.update(members(b="alive"), DAY)
    assert (stored(table), table.due(0)) == ("b", [])

    table.update(members(b="alive", c="alive"), DAY)
    table.update(members(b="alive"), DAY)
    assert (stored(table), table.due(10)) == ("bc", ["c:1"])


def test_the_age_counts_from_the_latest_peers():
    table = table_of(b=40, c=11, d=10)
    table.update(members(), 400 * DAY)

    assert stored(table) == "bc"


def test_a_peer_is_kept_for_30_days_after_it_went_down():
    table = table_of()
    table.update(members(b="alive", c="alive"), DAY)
    table.update(members(b="alive", c="down"), 60 * DAY)
    assert not table.is_outdated(60 * DAY + 1)
    for day, kept in ((89, "bc"), (90, "b")):
        assert table.is_outdated(day * DAY)
        table.update(members(b="alive"), day * DAY)
        assert stored(table) == kept


def test_a_clock_that_was_set_back_drops_no_peer():
    table = table_of(c=400)
    table.update(members(b="alive"), DAY)
    table.update(members(), DAY)

    assert stored(table) == "bc"


def test_an_address_that_refuses_is_stored_until_a_peer_accepts_and_tried_with_other_keys():
    table = table_of(b=1, c=1)
    table.refused("c:1")
    assert (stored(table), table.due(0)) == ("bc", ["b:1"])

    table.accepted()
    table.keys_changed()
    assert (stored(table), table.due(0)) == ("b", ["b:1", "c:1"])
