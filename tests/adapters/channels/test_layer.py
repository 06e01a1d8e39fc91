"""The channel layer: channels, groups, their limits, and bad input."""

import asyncio
import datetime as dt
import gc
import itertools
import os
import pickle
import re
import threading
import time
import tracemalloc
import types
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgpack
import pytest
from asgiref.sync import async_to_sync
from channels.exceptions import ChannelFull, MessageTooLarge

from discoagent import Disco, InvalidRequest
from discoagent.adapters.channels import ChannelLayer, mailboxes
from discoagent.adapters.messaging.pieces import EVENT, split
from tests.adapters.channels.layers import a, b, cluster, layer_at, member, numbered, rest  # noqa: F401
from tests.soak import in_soak
from tests.waiting import until, wait_until

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures


@pytest.mark.quick
async def test_a_group_and_a_channel_across_hosts(a, b, cluster, layer_at):
    other = layer_at(cluster["b"], prefix="other")
    here, there, apart = await member(a), await member(b), await member(other)
    outside = await member(b, "elsewhere")
    large = {"type": "large", "bytes": os.urandom(1_000_000), "text": "é", 1: [None, 1.5, True]}
    await a.group_send("room", large)
    await a.send(there, numbered(1))
    await a.send(apart, numbered(2))

    assert await rest(b, there, a) == [large, numbered(1)]
    assert await rest(a, here, b) == [large]
    assert await rest(b, outside, a) == await rest(other, apart) == []


@pytest.mark.release_only
async def test_a_channel_that_is_added_after_a_message_does_not_get_its_echo(a, b):
    channel = await a.new_channel()
    await a.group_send("room", {"type": "joined"})
    await a.group_add("room", channel)

    assert await rest(a, channel, b) == []


async def test_each_member_gets_its_own_copy(a):
    first, second = await member(a), await member(a)
    await a.group_send("room", {"type": "list", "items": []})
    (await a.receive(first))["items"].append("changed")

    assert (await a.receive(second))["items"] == []


async def test_another_process_changes_the_groups_of_a_channel(a, b):
    channel = await b.new_channel()
    await a.group_add("room", channel)
    await a.group_add("room", channel)
    await a.group_send("room", numbered(1))
    await a.group_discard("room", channel)
    await a.group_discard("unknown", channel)
    await a.group_send("room", numbered(2))

    assert await rest(b, channel, a) == [numbered(1)]


async def test_a_cancelled_receive_loses_nothing(a):
    channel = await a.new_channel()
    for is_woken in (False, True):
        receiving = asyncio.create_task(a.receive(channel))
        await asyncio.sleep(0)
        if is_woken:
            await a.send(channel, numbered(1))
            await asyncio.sleep(0)
        receiving.cancel()
        await asyncio.wait([receiving])
        assert receiving.cancelled()

    assert await rest(a, channel) == [numbered(1)]


async def test_a_cancelled_send_reaches_all_members_or_none(a, b):
    here, there = await member(a), await member(b)
    sending = [asyncio.create_task(a.group_send("room", numbered(it))) for it in range(20)]
    await asyncio.sleep(0)
    for task in sending:
        task.cancel()

    assert await rest(a, here) == await rest(b, there, a) == [numbered(it) for it in range(20)]


def test_threads_with_a_new_loop_for_each_call(a, b):
    channel = async_to_sync(member)(b)

    def send(thread):
        for number in range(25):
            async_to_sync(a.group_send)("room", numbered([thread, number]))

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(send, range(4)))
    found = [async_to_sync(b.receive)(channel)["n"] for _ in range(100)]
    assert sorted(found, key=lambda it: it[0]) == [[it, n] for it in range(4) for n in range(25)]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_the_child_of_a_fork_begins_anew(a):
    channel = async_to_sync(member)(a)

    async def in_child():
        own = await member(a)
        await a.group_send("room", numbered(own))
        return await rest(a, own) == [numbered(own)]

    if (child := os.fork()) == 0:
        try:
            os._exit(0 if asyncio.run(asyncio.wait_for(in_child(), 30)) else 1)
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0
    assert async_to_sync(a.receive)(channel)["n"].split("!")[0] != channel.split("!")[0]


async def test_a_full_channel_drops_new_messages(cluster, layer_at, a, caplog, monkeypatch):
    b = layer_at(cluster["b"], capacity=2, channel_capacity={"wide.*": 3, re.compile("no"): 1})
    narrow, wide, marker = await member(b), await b.new_channel("wide"), await b.new_channel()
    await b.group_add("room", wide)
    for number in range(4):
        await a.group_send("room", numbered(number))
    await a.send(narrow, numbered(4))
    await rest(b, marker, a)
    with pytest.raises(ChannelFull):
        await b.send(narrow, numbered(5))

    assert [(await b.receive(it))["n"] for it in (narrow, narrow, wide, wide, wide)] == [
        *(0, 1),
        *(0, 1, 2),
    ]
    assert await rest(b, narrow) == await rest(b, wide) == []
    assert f"channel {narrow} is full" in caplog.text

    monkeypatch.setattr(mailboxes, "CHANNEL_BYTES_MAX", 100)
    await b.send(wide, numbered("x" * 100))
    with pytest.raises(ChannelFull):
        await b.send(wide, numbered(6))


async def test_what_expires_and_what_does_not(cluster, layer_at):
    layer = layer_at(cluster["a"], expiry=0.2, group_expiry=1.0)
    waiting, ended, unread = [await member(layer) for _ in range(3)]
    receiving, ending = (asyncio.create_task(layer.receive(it)) for it in (waiting, ended))
    await layer.send(unread, numbered(0))
    await asyncio.sleep(0)
    ending.cancel()
    state = layer._stations.get().mailboxes

    await until(lambda: ended not in state._boxes)
    await until(lambda: unread not in state._boxes)
    await layer.group_send("room", numbered(1))
    assert await receiving == numbered(1)
    assert await rest(layer, ended) == await rest(layer, unread) == []


async def test_a_member_whose_message_expires_is_suspended_until_it_reads(
    cluster, layer_at, monkeypatch
):
    clock = types.SimpleNamespace(monotonic=lambda: now)
    now = 0
    monkeypatch.setattr(mailboxes, "time", clock)
    layer = layer_at(cluster["a"])
    state = layer._stations.get().mailboxes
    closed, busy, leaving, slow = [await member(layer) for _ in range(4)]
    polling = await member(layer, "quiet")
    await layer.group_add("workers", "jobs")
    state.put("jobs", b"")
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(layer.receive(polling), 0.01)
    for _ in range(2):
        await layer.group_send("room", numbered(0))
    now = 30
    await layer.receive(slow)

    now = 61
    state.sweep()
    for group in ("room", "quiet"):
        await layer.group_send(group, numbered(1))
    assert set(state._boxes) == {slow, polling, "jobs"}
    assert await rest(layer, slow) == await rest(layer, polling) == [numbered(1)]

    await layer.group_discard("room", leaving)
    assert await rest(layer, busy) == await rest(layer, leaving) == []
    await layer.group_send("room", numbered(2))
    assert [await rest(layer, it) for it in (busy, leaving)] == [[numbered(2)], []]

    assert list(state._suspended) == [closed]
    now = layer.group_expiry
    state.sweep()
    assert closed not in state._suspended


@pytest.mark.parametrize("loss", ["unswept", "swept", "suspended", "added again"])
async def test_only_a_consumer_that_reads_after_a_loss_causes_a_warning(
    cluster, layer_at, monkeypatch, caplog, loss
):
    def sweep():
        station._sweep()
        return [it for it in caplog.messages if "`expiry`" in it]

    now = 0
    monkeypatch.setattr(mailboxes, "time", types.SimpleNamespace(monotonic=lambda: now))
    layer = layer_at(cluster["a"])
    station = layer._stations.get()
    _ended, busy, other = [await member(layer) for _ in range(3)]
    for _ in range(2):
        await layer.group_send("room", numbered(0))
    if loss == "swept":
        now = 30
        await layer.receive(busy)

    now = 61
    if loss != "unswept":
        assert sweep() == []
    if loss == "added again":
        await layer.group_add("room", busy)
        assert sweep() == []
    assert await rest(layer, busy) == []
    (warning,) = wait_until(sweep)  # the listener's thread sweeps too
    assert busy in warning

    await rest(layer, busy)
    assert station.mailboxes.pop_late_reader() is None
    await rest(layer, other)
    assert sweep() == [warning]


@pytest.mark.release_only
@pytest.mark.timeout(800)
@pytest.mark.parametrize(("seconds", "expiry"), [(1, 0.1), in_soak(600, 60)])
def test_consumers_that_come_and_go_leave_nothing(cluster, layer_at, a, seconds, expiry):
    """None of them discards its group, and one channel is never read."""
    b = layer_at(cluster["b"], expiry=expiry, group_expiry=2 * expiry)

    async def visit(number):
        channel = await member(b, f"room-{number}")
        receiving = asyncio.create_task(b.receive(channel))
        await a.group_send("unread", numbered("x" * 1_000))
        receiving.cancel()
        await asyncio.sleep(expiry / 1_000)

    async def visits():
        await member(b, "unread")
        sizes, numbers = [], itertools.count()
        for _ in range(2):
            end = time.monotonic() + seconds / 2
            while time.monotonic() < end:
                await visit(next(numbers))
            sizes.append(tracemalloc.get_traced_memory()[0])
        return sizes

    tracemalloc.start()
    try:
        sizes = asyncio.run(visits())
    finally:
        tracemalloc.stop()
    state = b._stations.get().mailboxes
    wait_until(lambda: not (state._groups or state._boxes or state._suspended), 30 + 2 * expiry)
    assert sizes[1] < sizes[0] + 1_000_000


async def test_flush_and_close_forget_only_this_process(a, b):
    here, there = await member(a), await member(b)
    await a.group_send("room", numbered(1))
    await a.flush()
    await a.group_send("room", numbered(2))
    assert await rest(a, here) == []

    await a.close()
    await a.group_send("room", numbered(3))
    assert await rest(b, there, a) == [numbered(it) for it in (1, 2, 3)]


def test_a_layer_that_is_dropped_ends_its_threads(cluster):
    before = set(threading.enumerate())
    layer = ChannelLayer(prefix="dropped", socket=Path(cluster["a"].socket))
    assert set(threading.enumerate()) <= before
    asyncio.run(layer.send("job", numbered(1)))
    assert len(set(threading.enumerate()) - before) == 3

    del layer
    gc.collect()
    wait_until(lambda: set(threading.enumerate()) <= before)


class Bomb:
    def __reduce__(self):
        return os._exit, (1,)


async def test_malformed_messages_are_skipped(a, b, cluster, caplog):
    channel, topic, numbers = await member(b), f"channels:{b.prefix}:all", itertools.count()
    bodies = [b"", b"\xc1", msgpack.packb([1]), b"\x81\x90\x01", pickle.dumps(Bomb())]
    envelopes = [
        *(["group", "room", it] for it in (*bodies, "text", None)),
        *(["add", "room", 1], ["add", "r" * 100, channel], ["later", "room", 1], ["group"], {}),
        *(["ask", "secret", None], ["reads", "secret", None]),
        *(["offer", "secret", it] for it in (None, [[], 1, channel])),
        *(["job", channel, it] for it in (None, [], [b"\x80", 1.0, "secret"])),
        ["want", channel, "secret"],
    ]
    with Disco(cluster["a"].socket) as disco:
        disco.broadcast(topic, "SECRET", {"SECRET": 1})
        disco.broadcast(topic, EVENT, {"data": "SECRET"})
        for data in (*bodies, *map(msgpack.packb, envelopes)):
            for payload in split(data, "0" * 24, numbers):
                disco.broadcast(topic, EVENT, payload)

    assert await rest(b, channel, a) == []
    assert f"skipped a malformed message on {topic}, of uid {os.geteuid()} on node a" in caplog.text
    assert f"skipped a malformed message for channel {channel}" in caplog.text
    assert "SECRET" not in caplog.text


async def test_bad_input(a, b):
    channel = await member(a)
    with pytest.raises(MessageTooLarge, match="4194304"):
        await a.group_send("room", {"type": "large", "bytes": bytes(4 * 2**20)})
    for message in ({"at": dt.datetime.now(dt.UTC)}, {"n": 2**64}, {"": "\ud800"}, []):
        with pytest.raises(TypeError):
            await a.send(channel, message)
    for call in (
        *(a.group_send("a room", {}), a.group_add("r" * 100, channel), a.group_add("room", "a b")),
        *(a.send("", {}), a.receive("a!b!c"), a.new_channel("a b"), b.receive(channel)),
    ):
        with pytest.raises(TypeError):
            await call

    assert await rest(a, channel) == []


def test_bad_settings():
    for options in ({}, {"prefix": "p", "hosts": []}):
        with pytest.raises(TypeError, match=r"prefix|hosts"):
            ChannelLayer(**options)
    for name, value in (("expiry", "60"), ("capacity", 0), ("channel_capacity", {"*": None})):
        with pytest.raises(TypeError, match=f"^{name} must be a positive number"):
            ChannelLayer(prefix="p", **{name: value})
    for prefix in ("", "a:b", "p" * 65, "shop\n", None):
        with pytest.raises(InvalidRequest, match=r"^prefix: "):
            ChannelLayer(prefix=prefix)
