"""However many channels and messages there are, one pass of the event loop sends only some."""

import asyncio
import tracemalloc
from itertools import pairwise

import pytest

from discoagent.phoenix import frames
from discoagent.phoenix.outbox import (
    MESSAGES_PER_PASS,
    UNSENT_MESSAGE_BYTES_MAX,
    Kind,
    Outbox,
    Unsent,
)
from discoagent.phoenix.relays import Pace, Relay, missed


class Tab:
    """A channel whose client reads everything at once."""

    def __init__(self, sent):
        self.sent, self.outbox = sent, Outbox(self.send)
        self.task = asyncio.create_task(self.outbox.run())

    async def send(self, frame):
        self.sent.append(frame)

    def deliver(self, message):
        assert self.outbox.put_message(message)


async def most_in_a_pass(sent, total):
    counts = [0]
    while counts[-1] < total:
        await asyncio.sleep(0)
        counts.append(len(sent))
    return max(later - earlier for earlier, later in pairwise(counts))


@pytest.mark.parametrize(
    ("topics", "channels", "messages", "size"),
    [(1, 10_000, 2, 30), (1, 1, 20_000, 30), (50, 100, 4, 30), (1, 1, 200, 90_000)],
    ids=["crowd", "flood", "many topics", "large messages"],
)
async def test_messages_are_delivered_in_slices(topics, channels, messages, size):
    pace, sent, message = Pace(), [], Unsent("x" * size, Kind.MESSAGE)

    async def flood():
        relay = Relay(None, "topic", pace, lambda _: None)
        relay.subscribers.update(Tab(sent) for _ in range(channels))
        for _ in range(messages):
            await relay._deliver(message)

    most, *_ = await asyncio.gather(
        most_in_a_pass(sent, topics * channels * messages), *(flood() for _ in range(topics))
    )

    assert most <= MESSAGES_PER_PASS


async def test_a_socket_sends_its_backlog_in_slices():
    tab = Tab([])
    for _ in range(5_000):
        tab.deliver(Unsent("x", Kind.MESSAGE))

    assert await most_in_a_pass(tab.sent, 5_000) <= MESSAGES_PER_PASS


async def test_a_channel_has_at_most_one_unsent_missed():
    tab = Tab([])
    for expected in (2, 4):
        for channel in "abab":
            tab.outbox.put_missed(channel, missed(channel))
        await most_in_a_pass(tab.sent, expected)

    assert tab.sent == [missed(it).frame for it in "abab"]


def test_the_limit_of_unsent_messages_holds_for_the_memory_of_small_ones():
    outbox = Outbox(None)
    tracemalloc.start()
    try:
        while outbox.put_message(Unsent(frames.push(None, "a", "b", "{}"), Kind.MESSAGE)):
            pass
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert held == pytest.approx(UNSENT_MESSAGE_BYTES_MAX, rel=0.25)
