"""Scenarios for a restart of the listeners' agent: b stops at 2, and `b2` starts at 3."""

import pytest

from discoagent.broadcast import listeners, pause
from discoagent.broadcast.limits import MIB
from discoagent.core.effects import NodeState
from discoagent.errors import InvalidRequest
from tests.broadcast.nodes import Node, settle


@pytest.fixture
def a():
    return Node("a")


@pytest.fixture
def b(a):
    node = Node("b")
    node.sees(a, 0)
    listener = node.listen(0, "t")
    a.post("t", "before", 1)
    settle(node, a, 1)
    assert node.heard(listener) == ["before"]
    return node


def restarted(b, *present, at=2, **queues):
    left = b.exchange.pause([it.id for it in present], at)
    successor = Node("b", b.id.incarnation + 1, **queues)
    successor.exchange.restore(pause.decode(pause.encode(left, "boot"), "boot"), at + 1)
    return successor


def resumed(node, now, *topics, uid=0, paused_by=1):
    listener = node.listen(now, *(topics or "t"), uid=uid)
    return listener if node.exchange.resume(listener, paused_by) else None


def test_listeners_that_return_at_different_moments_lack_nothing(a, b):
    a.post("t", "meanwhile", 2.5)
    b2 = restarted(b, a)
    b2.sees(a, 3)
    settle(b2, a, 3)
    b2.post("t", "local", 4)
    b2.exchange.check_pause()
    new = b2.listen(5, "t")

    assert b2.heard(resumed(b2, 5)) == b2.heard(resumed(b2, 32)) == ["meanwhile", "local"]
    assert b2.heard(new) == []


def test_only_the_same_user_and_topics_resume_and_only_from_the_predecessor(a, b):
    b2 = restarted(b, a)

    assert resumed(b2, 4, uid=1) is resumed(b2, 4, "t", "u") is resumed(b2, 4, paused_by=0) is None
    assert resumed(b2, 4) is not None
    b2.exchange.tick(33)
    assert resumed(b2, 33) is None


def test_nothing_is_left_if_no_listener_returns(a, b):
    b2 = restarted(b, a)
    b2.sees(a, 3)
    b2.exchange.check_pause()
    a.post("t", "unread", 4)
    settle(b2, a, 4)
    assert b2.listeners.waiting_bytes
    assert b2.exchange.pause([a.id], 5) is None

    b2.exchange.tick(33)
    assert (b2.listeners.waiting_bytes, b2.exchange.fetcher.bits) == (0, 0)
    assert b2.exchange.is_idle


@pytest.mark.parametrize("found", ["unknown", "replaced", "restarting"])
def test_a_peer_that_has_changed_is_missed_once_even_if_it_had_never_sent(a, b, found):
    quiet = Node("quiet")
    b2 = restarted(b, a, quiet)
    b2.sees(a, 3)
    b2.views["quiet"] = {
        "unknown": None,
        "replaced": Node("quiet", 2).view(),
        "restarting": quiet.view(NodeState.RESTARTING),
    }[found]
    early, new = resumed(b2, 4), b2.listen(4, "t")
    b2.exchange.tick(12.5)
    assert b2.heard(early) == []

    b2.exchange.tick(13)
    b2.exchange.check_pause()
    assert b2.heard(early) == b2.heard(resumed(b2, 14)) == ["agent-away t"]
    assert b2.heard(new) == []


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_a_sender_that_was_down_is_missed_when_another_incarnation_returns(a, b, is_forgotten):
    b.sees(a, 1.5, NodeState.DOWN)
    if is_forgotten:
        b.exchange.fetcher.follow("a", None, 1.6)
    b.exchange.tick(2)
    b.deliver()
    b2 = restarted(b)
    listener = resumed(b2, 4)
    b2.exchange.check_pause()
    assert b2.heard(listener) == ([] if is_forgotten else ["agent-away t"])

    b2.sees(Node("a", 2), 100)
    assert b2.heard(listener) == ["node-lost t"]


def test_a_sender_that_has_stopped_cleanly_long_ago_is_not_missed(a, b):
    b.exchange.answered(a.id, a.exchange.stop(1)[0][1], 1)
    b.sees(a, 1.5, NodeState.DOWN)
    b.deliver()
    b2 = restarted(b)
    b2.exchange.check_pause()

    assert b2.heard(resumed(b2, 4)) == []


def test_a_sender_is_followed_before_its_record_has_arrived(a, b):
    a.post("t", "meanwhile", 2.5)
    b2 = restarted(b, a)
    b2.exchange.fetcher.follow("a", a.view()._replace(features=()), 3)
    settle(b2, a, 3)

    assert b2.heard(resumed(b2, 4)) == ["meanwhile"]


def test_a_ring_that_has_discarded_is_missed(a, b):
    a.post("t", "expires", 2.5)
    b2 = restarted(b, a, at=40)
    b2.sees(a, 41)
    settle(b2, a, 41)

    assert b2.heard(resumed(b2, 42)) == ["behind t"]


def test_there_is_no_pause_before_the_deliveries_or_the_check(a, b):
    a.post("t", "undelivered", 2)
    b.exchange.answered(a.id, a.answers(2)[0], 2)
    assert b.exchange.pause([a.id], 2) is None

    b.deliver()
    b2 = restarted(b, a)
    b2.sees(a, 3)
    resumed(b2, 4)
    assert b2.exchange.pause([a.id], 5) is None
    b2.exchange.check_pause()
    assert b2.exchange.pause([a.id], 5).incarnation == 2


def test_an_overflow_is_missed_by_those_that_resume_and_is_no_warning(a, b):
    b2 = restarted(b, a, queue_bytes=1_000)
    b2.post("t", "too large", 4, size=2_000)
    b2.post("t", "fits", 4)
    b2.deliver()

    assert (b2.heard(resumed(b2, 5)), b2.overflowed) == (["slow t", "fits"], [])


def test_stand_ins_take_no_places(a, b, monkeypatch):
    monkeypatch.setattr(listeners, "LISTENERS_PER_USER_MAX", 1)
    b2 = restarted(b, a)

    assert resumed(b2, 4) is not None
    with pytest.raises(InvalidRequest):
        b2.listen(4, "t")


def test_a_listener_that_resumes_after_a_new_one_is_still_the_oldest(a, b):
    b2 = restarted(b, a)
    b2.sees(a, 3)
    a.post("t", "late", 20)
    new = b2.listen(21, "t")
    old = resumed(b2, 22)
    b2.exchange.tick(33)
    settle(b2, a, 33)

    assert (b2.heard(old), b2.heard(new)) == (["late"], [])


def test_the_last_rows_are_bounded_for_each_listener_and_for_all():
    node = Node("b")
    much = node.listen(0, "much")
    some = [node.listen(0, "some") for _ in range(40)]
    none = node.listen(0, "none")
    for topic, count in (("much", 66), ("some", 50)):
        for _ in range(count):
            node.post(topic, "e", 1, size=16_000)
    node.deliver()

    assert list(node.listeners.pausable([much, some[0], none])) == [none, some[0]]
    fitting = list(node.listeners.pausable([*some, none]))
    assert fitting == [none, *some[: 16 * MIB // some[0].unread_bytes]]


def test_a_damaged_file_or_one_from_another_boot_is_ignored(a, b):
    left = b.exchange.pause([a.id], 2)
    data = pause.encode(left, "boot")
    assert pause.decode(data, "boot") == left
    assert pause.decode(data, "another") is None

    for place in range(len(data)):
        flipped = data[:place] + bytes([data[place] ^ 1]) + data[place + 1 :]
        assert pause.decode(data[:place], "boot") is pause.decode(flipped, "boot") is None
