"""Topics whose channels get the size of the list instead of the list."""

import json

import pytest

from discoagent.adapters.phoenix import PresenceApp
from discoagent.aio import AsyncDisco
from discoagent.model.presence import TopicEvent
from discoagent.phoenix import frames
from discoagent.phoenix.topics import Topic
from tests.adapters.presence_app import agent, authorize  # noqa: F401
from tests.phoenix.rooms import TOGGLE, UPDATE, Room
from tests.phoenix.sockets import OK, connected
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures


class Recorder:
    def __init__(self):
        self.frames = []
        self.send = self.frames.append


@pytest.mark.quick
@pytest.mark.parametrize(
    "payload", [{}, {"count_only": False}, {"config": {"presence": {"enabled": True}}}]
)
async def test_a_channel_gets_no_key_and_no_meta(agent, payload):
    async with AsyncDisco(agent.socket, timeout=DEADLINE) as own:
        app = PresenceApp(authorize, disco=own, count_only=lambda _: True)
        await own.track("hall", "secret", meta={"secret": 1})
        async with connected(app) as watcher:
            assert await watcher.ask("hall", "phx_join", payload) == OK
            await watcher.read()
            async with connected(app) as tab:
                assert await tab.ask("hall", "phx_join", {"key": "secret"}) == OK
                await tab.read()
                await watcher.read()
            await watcher.read()

    counts = [["presence_count", {"keys": 1, "metas": it}] for it in (1, 2, 1)]
    assert [it[3:] for it in watcher.frames[1:]] == counts
    assert "secret" not in str(tab.frames)


async def test_only_a_changed_count_is_sent_and_grace_applies():
    room, counter, gone = Room(1, grace=5), Recorder(), Recorder()
    for subscriber in (counter, gone):
        room.topic.subscribe_to_count(subscriber)
    room.topic.unsubscribe(gone)
    for change in (TOGGLE, UPDATE, TOGGLE, ("a2", "toggle"), ("a2", "toggle")):
        room.change(change)
    assert len(counter.frames) == 1
    await room.wait(6)
    assert [json.loads(it)[4] for it in counter.frames] == [{"keys": n, "metas": n} for n in (1, 0)]
    assert gone.frames == []


async def test_filling_a_room_takes_under_a_twentieth_of_the_bytes_of_a_list():
    clock = Room(1)

    async def fill(subscribe, event):
        topic, users = Topic(None, "t"), [Recorder() for _ in range(1000)]
        for number, user in enumerate(users):
            user.send(frames.push("1", "t", event, subscribe(topic, user)))
            meta = {"ref": f"web1:{number:012}", "name": f"User {number}"}
            topic.apply([TopicEvent("added", "", "t", str(number), meta)])
            await clock.wait(0.002)
        await clock.wait()
        return sum(len(it) for user in users for it in user.frames), users

    listed, _ = await fill(Topic.subscribe, "presence_state")
    counted, users = await fill(Topic.subscribe_to_count, "presence_count")
    assert {json.loads(it.frames[-1])[4]["keys"] for it in users} == {1000}
    assert counted < listed / 20
