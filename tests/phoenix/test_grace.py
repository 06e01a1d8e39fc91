"""A key stays listed for a grace period after its last meta."""

import asyncio
import signal
import sys
import time

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from discoagent.adapters.phoenix import PresenceApp
from discoagent.aio import AsyncDisco
from discoagent.model.presence import TopicEvent
from discoagent.phoenix.outbox import Outbox
from discoagent.phoenix.topics import Topic
from tests.adapters.presence_app import agent, authorize, disco  # noqa: F401
from tests.phoenix.rooms import CHANGES, LARGE, TOGGLE, UPDATE, Room, Viewer
from tests.phoenix.sockets import connected
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures

OTHER_TAB = ("a2", "toggle")
OWNER = """
import sys
from discoagent import Disco
with Disco(sys.argv[1], timeout=30) as disco, disco.track("moves", "a", meta={"tab": 0}):
    sys.stdin.read()
"""


@pytest.mark.parametrize("size", [1, LARGE])
@given(steps=st.lists(CHANGES | st.sampled_from([2, 4]), max_size=20))
@example(steps=[TOGGLE, TOGGLE, OTHER_TAB, OTHER_TAB, TOGGLE])
@example(steps=[TOGGLE, TOGGLE, 4, TOGGLE, TOGGLE, 4])
def test_lists_have_the_present_and_the_lingering_metas(size, steps):
    async def run():
        room, lingering, now = Room(size, grace=5), {}, 0
        for step in [*steps, 6]:
            if isinstance(step, int):
                now += step
                await room.wait(step - 0.1)
                await room.wait(0.1)  # the pause after an expiry
            else:
                key, before = step[0][0], room.present.get(step[0])
                room.change(step)
                lingering.pop(key, None)
                if not any(name[0] == key for name in room.present):
                    lingering[key] = now + 5, before
            kept = {it["ref"]: it["n"] for end, it in lingering.values() if end > now}
            room.viewers.append(Viewer(room.topic))
            current = room.viewers if isinstance(step, int) else room.viewers[-1:]
            assert all(it.shown == room.expected() | kept for it in current)

    asyncio.run(run())


async def test_a_return_with_the_same_ref_sends_nothing():
    room = Room(1, grace=5)
    room.change(TOGGLE, UPDATE)
    room.first.diffs.clear()
    room.change(TOGGLE)
    room.change(TOGGLE)
    await room.wait(6)
    assert room.first.diffs == []


async def test_a_period_restarts_when_the_agent_is_back():
    room = Room(1, grace=5)
    room.change(TOGGLE, TOGGLE)
    await room.wait(4)
    room.topic.take_link(up=False)
    await room.wait(6)
    room.topic.take_link(up=True)
    await room.wait(4)
    assert room.first.shown
    await room.wait(2)
    assert not room.first.shown


@pytest.mark.quick
async def test_a_killed_owner_a_reload_and_a_move_never_remove_the_key(agent, disco):
    async with (
        AsyncDisco(agent.socket, timeout=DEADLINE) as one,
        AsyncDisco(agent.socket, timeout=DEADLINE) as two,
    ):
        here, there = (PresenceApp(authorize, disco=it, grace=10 * DEADLINE) for it in (one, two))
        async with connected(here) as watcher:
            await watcher.join("moves")
            owner = await asyncio.create_subprocess_exec(
                sys.executable, "-c", OWNER, agent.socket, stdin=asyncio.subprocess.PIPE
            )
            try:
                await watcher.sees("moves", {"a": [{"tab": 0}]})
            finally:
                owner.send_signal(signal.SIGKILL)
                await owner.wait()
            watcher.frames.clear()
            for number, server in enumerate([here, here, there], 1):
                await until(lambda: not disco.presence("moves"))
                async with connected(server) as tab:
                    await tab.join("moves", key="a", meta={"tab": number})
                    await watcher.sees("moves", {"a": [{"tab": number}]})

    assert [(*it["joins"], *it["leaves"]) for it in watcher.diffs()] == [("a", "a")] * 3
    assert "phx_ref_prev" not in str(watcher.diffs())


async def test_a_return_that_arrives_while_the_loop_is_blocked_is_no_leave(agent, disco):
    async with (
        AsyncDisco(agent.socket, timeout=DEADLINE) as own,
        connected(PresenceApp(authorize, disco=own, grace=1)) as watcher,
    ):
        await watcher.join("blocked")
        for key in "ab":
            disco.track("blocked", key).close()
        disco.track("blocked", "c")
        await watcher.sees("blocked", {key: [{}] for key in "abc"})
        disco.track("blocked", "a", meta={"n": 1})
        time.sleep(1.1)
        await watcher.sees("blocked", {"a": [{"n": 1}], "c": [{}]})

    assert all("a" in it["joins"] for it in watcher.diffs() if "a" in it["leaves"])


@pytest.mark.parametrize("topic_count", [1, 100])
async def test_the_end_of_20_000_periods_overflows_no_outbox(topic_count):
    class Socket(Outbox):
        send = Outbox.put

    async def count_leaves(frame):
        leaves.append(frame.count("phx_ref"))

    clock, socket, leaves = Room(1), Socket(count_leaves), []
    for name in range(topic_count):
        topic = Topic(None, str(name), grace=5)
        for key in map(str, range(20_000 // topic_count)):
            meta = {"ref": key, "text": "x" * 400}
            topic.apply([TopicEvent("added", "", topic.name, key, meta)])
            topic.apply([TopicEvent("removed", "", topic.name, key, None, meta)])
        topic.subscribe(socket)
    sending = asyncio.create_task(socket.run())
    for _ in range(100):
        await clock.wait(0.2 if not leaves else 0)
    assert sending.cancel()
    assert sum(leaves) == 20_000


async def test_a_period_ends_only_after_the_events_that_arrived_within_it(monkeypatch):
    monkeypatch.setattr(Topic, "_has_backlog", lambda _: True)
    room = Room(1, grace=5)
    room.change(TOGGLE, TOGGLE)
    await room.wait(6)
    assert room.first.shown
    room.topic._lingering.mark_caught_up()
    await room.wait(0)
    assert not room.first.shown
