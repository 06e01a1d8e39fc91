"""The queues of listeners: their bounds, and who pays for an overflow."""

import pytest

from discoagent.broadcast.limits import LISTENERS_PER_USER_MAX
from discoagent.errors import InvalidRequest
from tests.broadcast.nodes import Node


def flood(node, topic, count, now=1, readers=()):
    """Post messages of a kilobyte; return what these listeners, which keep up, have heard."""
    heard = [[] for _ in readers]
    for number in range(count):
        node.post(topic, str(number), now + number / 1e6, size=1_000)
        node.deliver()
        for into, reader in zip(heard, readers, strict=True):
            into.extend(node.heard(reader))
    return heard


def test_a_stuck_listener_misses_only_the_affected_topic_and_its_twin_nothing():
    node = Node("a", queue_bytes=20_000)
    stuck, twin = (node.listen(0, "flood", "quiet") for _ in range(2))

    assert flood(node, "flood", 100, readers=[twin]) == [list(map(str, range(100)))]
    assert node.listeners.waiting_bytes < 30_000
    missed, *rest = node.heard(stuck)
    assert (missed, rest) == ("slow flood", list(map(str, range(100 - len(rest), 100))))
    assert (node.listeners.waiting_bytes, set(node.overflowed)) == (0, {0})


def test_over_the_quota_the_queue_that_has_waited_longest_is_emptied():
    node = Node("a", queues_bytes=100_000)
    stranger = node.listen(0, "theirs", uid=1)
    oldest, newer, fast = (node.listen(0, topic) for topic in ("one", "two", "three"))
    flood(node, "theirs", 2, now=1)
    flood(node, "one", 25, now=2)
    flood(node, "two", 10, now=3)
    flood(node, "three", 10, now=4)

    assert [len(node.heard(it)) for it in (stranger, newer, fast)] == [2, 10, 10]
    assert node.heard(oldest) == ["slow one"]


@pytest.mark.parametrize("equal", [True, False])
def test_a_large_message_for_all_listeners_of_a_user_counts_once(equal):
    node = Node("a")
    topics = (("all",) if equal else ("all", str(it)) for it in range(LISTENERS_PER_USER_MAX))
    listeners = [node.listen(0, *it) for it in topics]
    with pytest.raises(InvalidRequest, match="uid 0 has 50000 listeners") as refused:
        node.listen(0, "one more")
    node.listen(0, "of another user", uid=1)
    node.post("all", "large", 1, size=16_000)
    steps = 0
    while node.exchange.can_deliver:
        node.exchange.deliver()
        steps += 1

    assert refused.value.kind == "limit"
    assert node.listeners.waiting_bytes < 70 * LISTENERS_PER_USER_MAX
    assert steps == 1 if equal else steps > 30
    assert list(node.listeners.woken) == listeners
    assert all(node.heard(it) == ["large"] for it in listeners)
    assert node.listeners.waiting_bytes == 0


def test_the_end_of_the_last_listener_frees_everything():
    node = Node("a")
    listeners = [node.listen(0, "t"), node.listen(0, "t"), node.listen(0, "t", "u", uid=1)]
    flood(node, "t", 3)
    for listener in listeners:
        node.exchange.unlisten(listener)

    assert (node.listeners.waiting_bytes, node.listeners.bits, node.listeners.topics()) == (
        0,
        0,
        [],
    )
