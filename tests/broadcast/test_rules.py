"""A scenario for each rule of `discoagent/broadcast/README.md`: agent b listens, and a sends."""

import pytest

from discoagent.broadcast import codec
from discoagent.broadcast.limits import MIB, SCAN_MAX
from discoagent.broadcast.messages import ALL_BITS, bit_of
from discoagent.core.effects import NodeState
from discoagent.errors import InvalidRequest
from tests.broadcast.nodes import Node, answer, ask, settle


@pytest.fixture
def a():
    return Node("a")


@pytest.fixture
def b(a):
    node = Node("b")
    node.sees(a, 0)
    return node


def tick(now, *nodes):
    for node in nodes:
        node.exchange.tick(now)


def test_nothing_is_fetched_without_a_listener_or_from_a_node_that_never_sent(a, b):
    quiet = Node("quiet")
    b.exchange.fetcher.follow("quiet", quiet.view()._replace(features=()), 0)
    assert b.fetches(0) == []

    listener = b.listen(0, "t")
    assert [to for to, _ in b.exchange.fetches(0)] == ["a"]

    b.exchange.unlisten(listener)
    tick(20, b)
    assert b.fetches(20) == []
    assert b.exchange.is_idle


def test_the_next_batch_is_fetched_when_the_last_one_is_delivered(a, b):
    listener = b.listen(0, "t")
    for number in range(10):
        a.post("t", str(number), 1, size=16_000)
    ask(b, a, 1)
    (frame,) = a.answers(1)
    b.exchange.answered(a.id, frame, 1)
    b.exchange.answered(a.id, frame, 1)

    assert (len(frame) // 16_000, b.fetches(1), a.answers(1)) == (5, [], [])
    b.deliver()
    settle(b, a, 1)
    assert b.heard(listener) == list("0123456789")
    assert (a.counters["sent"], a.counters["forwarded"], b.counters["received"]) == (10, 10, 10)


@pytest.mark.parametrize("refetched", [False, True])
def test_the_answer_to_a_fetch_without_a_new_topic_is_ignored(a, b, refetched):
    old = b.listen(0, "old")
    settle(b, a, 0)
    new = b.listen(1, "new")
    fetches = b.fetches(1) if refetched else []
    a.post("new", "first", 2)
    a.post("old", "second", 2)
    answer(a, b, 2)  # its cursor is beyond the first
    for frame in fetches:
        a.exchange.asked(b.id, frame, 2)
    settle(b, a, 2)

    assert (b.heard(old), b.heard(new)) == (["second"], ["first"])


def test_a_stream_of_new_topics_does_not_starve_an_older_listener(a, b):
    old = b.listen(0, "old")
    a.post("old", "waits", 0)
    filters = []
    for number in range(4):
        (frame,) = b.fetches(number)
        filters.append(codec.decode_fetch(frame).filter)
        a.exchange.asked(b.id, frame, number)
        b.listen(number, f"new-{number}")
        answer(a, b, number)

    assert b.heard(old) == ["waits"]
    assert [it == ALL_BITS for it in filters] == [False, False, False, True]
    assert codec.decode_fetch(b.fetches(4)[0]).filter.bit_count() == 5


def test_unused_bits_are_cleared(a, b):
    b.listen(0, "stays")
    b.exchange.unlisten(b.listen(0, "goes"))
    assert b.exchange.fetcher.bits.bit_count() == 2

    tick(10, b)
    assert b.exchange.fetcher.bits == 1 << bit_of("stays")


def test_nothing_old_is_replayed_and_clocks_need_not_agree(a, b):
    a.post("t", "old", 1_000)
    listener, local = b.listen(5, "t"), a.listen(1_001, "t")
    a.post("t", "new", 1_001.001)
    a.exchange.asked(b.id, b.fetches(6)[0], 1_002)
    b.exchange.answered(a.id, a.answers(1_002)[0], 6)

    assert b.heard(listener) == a.heard(local) == ["new"]


def test_a_clock_that_runs_fast_loses_nothing(a, b):
    listener = b.listen(0, "t")
    a.post("t", "at once", 0)
    a.exchange.asked(b.id, b.fetches(20)[0], 20.01)
    b.exchange.answered(a.id, a.answers(20.01)[0], 20)

    assert b.heard(listener) == ["at once"]


def test_a_flood_is_missed_only_on_its_topic_and_by_those_that_listened(b):
    a = Node("a", ring=10_000)
    early, local = b.listen(0, "flood", "quiet"), a.listen(0, "flood", "quiet")
    for number in range(100):
        a.post("flood", str(number), 1)
    late = b.listen(2, "flood")
    a.post("quiet", "calm", 3)
    settle(b, a, 3)

    heard = b.heard(early)
    assert heard[0] == "behind flood"
    assert heard[1:] == [*map(str, range(100 - len(heard) + 2, 100)), "calm"]
    assert a.heard(local) == heard
    assert (b.heard(late), b.behind, b.counters["missed"]) == ([], ["a"], 1)


def test_messages_expire(a, b):
    listener = b.listen(0, "t")
    a.post("t", "expires", 1)
    a.post("t", "stays", 2)
    settle(b, a, 31.5)

    assert b.heard(listener) == ["behind t", "stays"]
    tick(60, a)
    tick(61, a)
    assert a.exchange.is_idle


def test_a_long_search_takes_several_steps_and_no_round_trip(a, b):
    listener = b.listen(0, "rare")
    for _ in range(2 * SCAN_MAX):
        a.post("other", "e", 0)
    a.post("rare", "found", 0)
    ask(b, a, 0)

    assert [a.exchange.serve(0) for _ in range(2)] == [None, None]
    assert answer(a, b, 0) == 1
    assert b.heard(listener) == ["found"]


def test_a_quiet_node_is_not_lost_for_a_lost_fetch_or_new_topics(a, b):
    listener = b.listen(0, "t")
    b.fetches(0)
    for half_seconds in range(1, 80):
        now = half_seconds / 2
        if now in (10, 14, 18, 22):
            b.listen(now, str(now))
        tick(now, a, b)
        settle(b, a, now)

    assert b.heard(listener) == []


def test_a_new_connection_repeats_the_fetch_and_the_first_answer_still_counts(a, b):
    listener = b.listen(0, "t")
    a.post("t", "once", 0)
    ask(b, a, 0)
    (late,) = a.answers(0)
    b.exchange.fetcher.connected("a")
    ask(b, a, 1)
    b.exchange.answered(a.id, late, 1)

    assert b.heard(listener) == ["once"]
    assert answer(a, b, 1) == 1
    assert b.heard(listener) == []


def test_a_large_batch_crosses_a_narrow_link_once(a, b):
    listener = b.listen(0, "t")
    a.post("t", "large", 0, size=16_000)
    queued = []
    for now in (0, 6, 8):
        tick(now, a, b)
        ask(b, a, now)
        queued += a.answers(now)
    for frame in queued:
        b.exchange.answered(a.id, frame, 9)

    assert [len(it) > 16_000 for it in queued] == [True, False, False]
    assert b.heard(listener) == ["large"]


def test_a_lost_large_batch_is_fetched_again(a, b):
    listener = b.listen(0, "t")
    a.post("t", "large", 0, size=16_000)
    ask(b, a, 0)
    a.answers(0)
    b.exchange.fetcher.connected("a")
    settle(b, a, 1)

    assert b.heard(listener) == ["large"]


def test_empty_answers_do_not_hide_that_large_batches_never_arrive(a, b):
    listener = b.listen(0, "t")
    a.post("t", "large", 0, size=16_000)
    for now in range(20):
        tick(now, a, b)
        ask(b, a, now)
        for frame in a.answers(now):
            if len(frame) < 1_000:
                b.exchange.answered(a.id, frame, now)
        b.deliver()

    assert b.heard(listener) == ["node-lost t"]


def test_a_silent_node_is_lost_once_and_its_messages_may_follow(a, b):
    listener = b.listen(0, "t", "u")
    a.post("t", "late", 1)
    for now in range(20):
        tick(now, b)
        b.fetches(now)
        assert sorted(b.heard(listener)) == (["node-lost t", "node-lost u"] if now == 10 else [])

    tick(22, b)
    settle(b, a, 22)
    assert b.heard(listener) == ["late"]


@pytest.mark.parametrize("state", [NodeState.RESTARTING, NodeState.LEFT])
def test_a_crash_is_missed_once_and_not_by_later_listeners(a, b, state):
    early = b.listen(0, "t")
    b.sees(a, 1, state)
    late = b.listen(1.1, "t")
    tick(1.5, b)
    successor = Node("a", 2)
    successor.post("t", "back", 2)
    b.sees(successor, 2)
    settle(b, successor, 2)

    assert (b.heard(early), b.heard(late)) == (["node-lost t", "back"], ["back"])


def away(a, b, states):
    """Let b see a in a state at each of these times; None: a is forgotten."""
    for now, state in states.items():
        b.exchange.fetcher.follow("a", state and a.view(state), now)
        tick(now + 0.5, b)


@pytest.mark.parametrize(
    "states",
    [
        {1: NodeState.DOWN},
        {1: NodeState.RESTARTING, 11: NodeState.RESTARTING},  # behind a firewall that rejects
        {1: NodeState.DOWN, 2: None, 90: None},
    ],
    ids=["down", "rejected", "forgotten"],
)
def test_a_node_that_may_have_gone_on_sending_is_missed_again_when_it_is_replaced(a, b, states):
    early = b.listen(0, "t")
    away(a, b, states)
    assert set(b.heard(early)) == {"node-lost t"}

    late = b.listen(91, "t")
    a.post("t", "lost", 92)
    quiet = Node("a", 2).view()._replace(features=())
    for now in (93, 94):
        b.exchange.fetcher.follow("a", quiet, now)
        tick(now + 0.5, b)
    assert b.heard(early) == b.heard(late) == ["node-lost t"]


@pytest.mark.parametrize("end", [None, NodeState.LEFT])
def test_a_node_that_was_down_is_missed_again_when_it_is_forgotten_or_leaves(a, b, end):
    listener = b.listen(0, "t")
    away(a, b, {1: NodeState.DOWN})
    assert b.heard(listener) == ["node-lost t"]

    away(a, b, {5: end, 6: end, 7: None})
    assert b.heard(listener) == ["node-lost t"]


def test_a_node_that_has_stopped_when_its_first_message_becomes_known_is_missed(a):
    b = Node("b")
    listener = b.listen(0, "t")
    a.post("t", "lost", 1)
    away(a, b, {1.1: NodeState.RESTARTING})

    assert b.heard(listener) == ["node-lost t"]


def test_a_node_that_returns_from_a_split_is_not_missed_again(a, b):
    listener = b.listen(0, "t")
    away(a, b, {1: NodeState.DOWN})
    a.post("t", "late", 2)
    b.sees(a, 3)
    settle(b, a, 3)
    stop(a, b, 4)

    assert b.heard(listener) == ["node-lost t", "late"]


def test_a_new_listener_that_gets_an_old_message_gets_those_after_it(a, b):
    b.listen(0, "price")
    settle(b, a, 0)
    a.post("price", "1", 1)
    (late,) = a.answers(1)
    a.post("price", "2", 1.01)
    a.post("price", "3", 1.02)
    new = b.listen(1.3, "price")
    b.exchange.answered(a.id, late, 1.4)
    b.deliver()
    a.post("price", "4", 1.4)
    settle(b, a, 1.4)

    assert b.heard(new) == list("1234")


def test_a_new_listener_that_gets_an_old_message_is_told_of_the_crash_after_it(a, b):
    b.listen(0, "t")
    settle(b, a, 0)
    a.post("t", "late", 1)
    (late,) = a.answers(1)
    a.post("t", "lost", 1)
    b.sees(a, 1.1, NodeState.RESTARTING)
    new = b.listen(1.2, "t")
    b.exchange.answered(a.id, late, 1.3)
    tick(2, b)

    assert b.heard(new) == ["late", "node-lost t"]


def stop(a, b, now):
    ((_, frame),) = a.exchange.stop(now)
    b.sees(a, now, NodeState.RESTARTING)  # its port may be closed before the Batch is read
    b.exchange.answered(a.id, frame, now)
    tick(now + 1, b)
    b.sees(Node("a", 2), now + 2)


@pytest.mark.parametrize("arrives", [False, True])
def test_a_stop_loses_nothing_although_an_answer_is_on_its_way(a, b, arrives):
    listener = b.listen(0, "t")
    settle(b, a, 0)
    a.post("t", "first", 1)
    (frame,) = a.answers(1)
    a.post("t", "second", 1)
    a.post("other", "unwanted", 1)
    if arrives:
        b.exchange.answered(a.id, frame, 1)
    stop(a, b, 1)

    assert b.heard(listener) == ["first", "second"]


def test_a_stop_names_what_its_last_batch_lacks(a, b):
    listener = b.listen(0, "large", "quiet")
    settle(b, a, 0)
    new = b.listen(0.5, "new")  # the Fetch for it comes too late
    a.post("new", "lost", 1)
    for number in range(7):
        a.post("large", str(number), 1, size=16_000)
    stop(a, b, 1)

    assert (b.heard(listener), b.heard(new)) == ([*"01234", "behind large"], ["behind new"])


def test_a_forgotten_node_that_returns_repeats_nothing(a, b):
    listener = b.listen(0, "t")
    a.post("t", "once", 1)
    settle(b, a, 1)
    b.exchange.fetcher.follow("a", None, 2)
    a.post("t", "meanwhile", 3)
    tick(20, b)
    b.sees(a, 20)
    settle(b, a, 20)

    assert b.heard(listener) == ["once", "node-lost t", "meanwhile"]


def test_a_fast_user_waits_and_then_is_refused_but_another_is_not(a):
    waits = []
    with pytest.raises(InvalidRequest, match="uid 7 sends more than 4 MiB") as refused:  # noqa: PT012
        while True:
            waits.append(a.post("t", "e", 0, size=16_000, uid=7))

    assert refused.value.kind == "limit"
    assert waits.count(0) == pytest.approx(4 * MIB / 16_270, abs=1)
    assert (waits == sorted(waits), round(waits[-1], 1)) == (True, 1.0)
    assert a.counters["sent"] == len(waits)
    assert (a.post("t", "e", 0, uid=8), a.post("t", "e", 1.1, uid=7)) == (0, 0)
