"""Batched removals and paused topics, against a real agent."""

import asyncio
import signal
from contextlib import AsyncExitStack

import pytest

from discoagent.adapters.phoenix import PresenceApp
from discoagent.aio import AsyncDisco
from discoagent.client import Disco, Spec
from discoagent.client._async.batches import close_tracks
from discoagent.client._sync.connection import Connection
from discoagent.errors import InvalidRequest
from discoagent.phoenix import removals, topics
from discoagent.phoenix.hub import Hub
from tests.adapters.presence_app import agent, app, authorize, disco  # noqa: F401
from tests.agent.harness import scratch_directory, start_agent
from tests.phoenix.sockets import OK, connected
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures


async def test_a_pause_delays_neither_a_state_nor_a_join_before_a_message(agent, monkeypatch):
    monkeypatch.setattr(topics, "SMALL_TOPIC_CHANNELS_MAX", 0)
    for name in ("DIFF_PAUSE_SECONDS_PER_CHANNEL", "DIFF_PAUSE_SECONDS_MAX"):
        monkeypatch.setattr(topics, name, 10 * DEADLINE)
    async with AsyncDisco(agent.socket) as own:
        app = PresenceApp(authorize, disco=own, broadcasts=True)
        async with connected(app) as watcher, connected(app) as newcomer:
            await watcher.join("paused")
            await own.track("paused", "a")
            await watcher.sees("paused", {"a": [{}]})
            await own.track("paused", "b")
            await newcomer.join("paused")
            await watcher.beat()
            assert [set(it.shown("paused")) for it in (watcher, newcomer)] == [{"a"}, {"a", "b"}]

            await own.broadcast("paused", "said", {})
            await watcher.message()
            assert set(watcher.shown("paused")) == {"a", "b"}


@pytest.mark.quick
async def test_a_mass_leave_is_one_diff_for_each_room(app, monkeypatch):
    async def one_by_one(client, tracks):
        """Let each event arrive separately, as it does from a slow agent."""
        for track in tracks:
            assert not await close_tracks(client, [track])
            await client.ping()
        return set()

    monkeypatch.setattr(removals, "close_tracks", one_by_one)
    monkeypatch.setattr(removals, "BATCH_METAS", 4)
    monkeypatch.setattr(topics, "DIFF_HOLD_SECONDS_MAX", 10 * DEADLINE)
    rooms = [f"mass:{it}" for it in range(4)]
    async with AsyncExitStack() as stack:
        watcher, *leaving = [await stack.enter_async_context(connected(app)) for _ in range(4)]
        for room in rooms:
            for client in leaving:
                await client.join(room, key="a")
            await watcher.join(room)
            await watcher.sees(room, {"a": [{}] * 3})
        watcher.frames.clear()
        for client in leaving:
            client.handler.cancel()
        for room in rooms:
            await watcher.sees(room, {})

    assert len(watcher.diffs()) == len(rooms)


async def test_the_reply_to_a_leave_follows_the_removal(app, agent, disco):
    async with connected(app) as client:
        await client.join("leave", key="a")
        agent.signal(signal.SIGSTOP)
        try:
            ref = await client.send("leave", "phx_leave")
            for _ in range(10):
                await client.beat()
            assert ref not in [it[1] for it in client.frames]
        finally:
            agent.signal(signal.SIGCONT)
        assert await client.reply(ref) == OK
        assert not disco.presence("leave")


async def test_a_batch_is_one_write(agent, disco, monkeypatch):
    writes, flush = [], Connection.flush
    async with AsyncDisco(agent.socket) as own:
        tracks = [await own.track("batch", key) for key in "abcd"]
        disco.untrack("batch", tracks[1].ref)
        monkeypatch.setattr(Connection, "flush", lambda it: writes.append(flush(it)))

        assert not await close_tracks(own, tracks)
        assert len(writes) == 1
        assert not disco.presence("batch")


async def test_a_pipeline_is_sent_although_its_last_call_is_invalid(agent):
    async with AsyncDisco(agent.socket) as own:
        valid, invalid = await own.register_many([Spec("web", port=80), Spec("web", ttl="soon")])

        assert valid.instance.port == 80
        assert isinstance(invalid, InvalidRequest)


async def test_neither_a_busy_meta_nor_a_huge_topic_blocks_others(agent, disco, monkeypatch):
    for name in ("BATCH_METAS", "BATCH_TOPIC_METAS_MAX"):
        monkeypatch.setattr(removals, name, 2)
    async with AsyncDisco(agent.socket, timeout=10 * DEADLINE) as own:
        queue = Hub(own).removals
        busy, other = [await own.track(it, "a") for it in ("busy", "other")]
        many = [await own.track("huge", "a") for _ in range(10)]
        async with own._requests.keeper.calling_for(busy._held):
            waiting = [queue.add("busy", [busy]), queue.add("huge", many)]
            await queue.add("other", [other])
            assert not any(it.done() for it in waiting)
        await asyncio.gather(*waiting)

        assert not any(map(disco.presence, ("busy", "huge", "other")))


async def test_a_batch_that_a_killed_agent_never_answered_is_repeated():
    with scratch_directory() as directory, start_agent(directory) as first:
        async with AsyncDisco(first.socket, timeout=DEADLINE) as own:
            _, *tracks = [await own.track("room", key) for key in "abc"]
            first.signal(signal.SIGSTOP)
            removal = Hub(own).removals.add("room", tracks)
            await until(lambda: tracks[0]._held.busy)
            first.signal(signal.SIGKILL)
            first.code()
            await removal

            with start_agent(directory), Disco(first.socket) as reader:
                await until(lambda: set(reader.presence("room")) == {"a"})
                await own.close()
