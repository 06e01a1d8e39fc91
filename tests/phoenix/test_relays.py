"""However many channels and messages there are, one pass of the event loop sends only some."""

import asyncio
import tracemalloc
from itertools import pairwise

import pytest

from discoagent.aio import AsyncDisco
from discoagent.model.message import Message
from discoagent.phoenix import frames
from discoagent.phoenix.faults import Faults
from discoagent.phoenix.outbox import (
    MESSAGES_PER_PASS,
    UNSENT_MESSAGE_BYTES_MAX,
    Kind,
    Outbox,
    Unsent,
)
from discoagent.phoenix.pace import SLICE, Pace
from discoagent.phoenix.relays import UNPACED_CHANNELS_MAX, Relay, missed
from discoagent.phoenix.shared import Source
from tests.agent.harness import Cluster
from tests.waiting import DEADLINE


class Tab:
    """A channel whose client reads everything at once."""

    def __init__(self, sent):
        self.sent, self.outbox = sent, Outbox(self.send)
        self.task = asyncio.create_task(self.outbox.run())

    async def send(self, frame):
        self.sent.append(frame)

    def deliver(self, message):
        assert self.outbox.put_message(message)


def mail(text=""):
    return Message("message", "topic", event="mail", payload={"text": text})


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
    pace, sent, message = Pace(), [], mail("x" * size)

    async def flood():
        relay = Relay(None, "topic", pace, lambda _: None)
        relay.subscribers.update(Tab(sent) for _ in range(channels))
        await relay._deliver([message] * messages)

    most, *_ = await asyncio.gather(
        most_in_a_pass(sent, topics * channels * messages), *(flood() for _ in range(topics))
    )

    assert most <= MESSAGES_PER_PASS


class Recorder:
    """A channel without a socket."""

    def __init__(self, delivered):
        self.deliver = delivered.append
        self.fail = lambda: delivered.append("failed")


def relay_to(delivered, pace, channels=1):
    relay = Relay(Source(None, Faults(), asyncio.Task), "topic", pace, lambda _: None)
    relay.subscribers.update(Recorder(delivered) for _ in range(channels))
    return relay


async def passes(count):
    for _ in range(count):
        await asyncio.sleep(0)


async def test_waiting_topics_share_a_slice():
    pace, delivered = Pace(), []
    for _ in range(1_000):
        relay_to(delivered, pace).read(iter([mail()]))

    await passes(10)

    assert len(delivered) == 1_000


@pytest.mark.parametrize("channels", [UNPACED_CHANNELS_MAX, 3, 8])
async def test_missed_is_paced_only_for_rooms(channels):
    pace, delivered = Pace(), []
    for _ in range(500):
        relay_to(delivered, pace, channels).read(iter([Message("missed", "topic")]))

    most = await most_in_a_pass(delivered, 500 * channels)

    assert most <= SLICE if channels > 2 else most == 500 * channels


async def test_a_small_topic_keeps_its_share_beside_a_flooded_room():
    pace, small = Pace(), []
    relay_to([], pace, 1_000).read(iter([mail()] * 100))
    relay_to(small, pace).read(iter([mail()] * SLICE))

    await passes(8)

    assert len(small) == SLICE


async def test_an_ordinary_listener_delivers_a_batch_in_one_turn():
    pace, small = Pace(), []
    with Cluster("a") as cluster:
        async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
            listener = await disco.listen("topic")
            listener._progress.ready.extend([mail()] * 50)
            relay_to([], pace, 1_000).read(iter([mail()] * 100))
            relay_to(small, pace).follow(lambda: listener)

            await passes(8)

            assert len(small) == 50


async def test_a_waiting_delivery_that_fails_or_is_closed_ends_alone(caplog):
    def failing():
        yield from [mail()] * SLICE
        raise ValueError("a bug")

    pace, failed, closed, healthy = Pace(), [], [], []
    relay_to(failed, pace).read(failing())
    (leaving := relay_to(closed, pace)).read(iter([mail()]))
    relay_to(healthy, pace).read(iter([mail()] * 2 * SLICE))
    await passes(1)
    leaving.close()
    await passes(10)

    assert (failed[SLICE:], closed, len(healthy)) == (["failed"], [], 2 * SLICE)
    assert "a bug" in caplog.text


async def test_close_ends_a_delivery_that_began_before_the_previous_task_ended():
    def first_batch():
        yield from [mail()] * SLICE
        relay.read(iter([mail()] * 100 * SLICE))

    relay = relay_to(delivered := [], Pace())
    relay.read(first_batch())
    await passes(10)
    relay.close()
    count = len(delivered)
    await passes(3)

    assert len(delivered) == count > SLICE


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
