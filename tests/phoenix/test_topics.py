"""When a topic sends diffs, and that they lead every channel to the topic's state."""

import asyncio

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from discoagent.phoenix import diffs
from discoagent.phoenix.topics import holding_diffs
from tests.phoenix.rooms import (
    ACTIONS,
    CHANGES,
    EDIT,
    LARGE,
    SMALL,
    TOGGLE,
    UPDATE,
    Room,
    Viewer,
)


@pytest.mark.parametrize("size", [1, LARGE])
@given(steps=st.lists(st.lists(CHANGES, max_size=5) | ACTIONS, max_size=12))
@example(steps=[[TOGGLE], [TOGGLE, TOGGLE]])
@example(steps=[[TOGGLE], [EDIT]])
@example(steps=[[TOGGLE], [UPDATE], "subscribe", [TOGGLE]])
@example(steps=["hold", [TOGGLE], "subscribe", [TOGGLE], "subscribe", [TOGGLE]])
def test_diffs_lead_to_the_state(size, steps):
    async def run():
        room = Room(size)
        for step in [*steps, "release", "wait", "subscribe"]:
            if step == "subscribe":
                room.viewers.append(Viewer(room.topic))
                assert room.viewers[-1].shown == room.expected()
            elif step == "wait":
                await room.wait()
            elif isinstance(step, str):
                getattr(room.topic, step)()
            else:
                room.change(*step)
        assert all(it.shown == room.expected() for it in room.viewers)

    asyncio.run(run())


@pytest.mark.parametrize(("size", "pause"), [(LARGE, 0.0255), (400, 0.2), (2_500, 1)])
async def test_a_large_topic_sends_the_net_effect_of_a_pause(size, pause):
    room = Room(size)
    room.change(TOGGLE)
    room.change(UPDATE, ("b", "toggle"))
    newcomer = Viewer(room.topic)
    room.change(UPDATE, UPDATE, ("b", "toggle"))
    await room.wait(pause * 0.99)
    assert (room.first.shown, newcomer.shown) == ({"a": 0}, {"a.1": 1, "b": 0})

    await room.wait(pause * 0.02)
    assert (len(room.first.diffs), len(newcomer.diffs)) == (2, 1)
    for viewer, known in ((room.first, "a"), (newcomer, "a.1")):
        assert viewer.diffs[-1][0] == {"a.3": {"n": 3, "phx_ref": "a.3", "phx_ref_prev": known}}
        assert viewer.shown == {"a.3": 3}

    await room.wait(2)
    room.change(TOGGLE)
    assert room.first.shown == {}


async def test_a_small_topic_shows_each_version_even_during_a_hold():
    room = Room(SMALL)
    room.change(TOGGLE, UPDATE)
    with holding_diffs([room.topic]):
        room.change(UPDATE, UPDATE, TOGGLE)

    assert [list(it) for it, _ in room.first.diffs] == [["a"], ["a.1"], ["a.2"], ["a.3"], []]


async def test_a_hold_is_bounded():
    room = Room(1)
    with holding_diffs([room.topic]):
        room.change(TOGGLE)
        await room.wait(0.09)
        assert room.first.shown == {}
        await room.wait(0.02)
        assert room.first.shown == {"a": 0}


async def test_only_a_new_meta_is_sent_before_a_message():
    room = Room(LARGE)
    room.change(TOGGLE, ("b", "toggle"))
    room.change(UPDATE, ("b", "toggle"), ("c", "toggle"), ("c", "toggle"))
    room.topic.send_arrivals()
    assert len(room.first.diffs) == 1

    room.change(("d", "toggle"), ("d", "update"))
    room.topic.send_arrivals()
    assert room.first.shown == room.expected()


async def test_large_joins_and_leaves_are_sent_early(monkeypatch):
    monkeypatch.setattr(diffs, "PENDING_BYTES_MAX", 2_500)
    room = Room(LARGE)
    room.change(TOGGLE)
    for _ in range(2):
        room.change(*((it, "toggle") for it in "bcdefg"), text="x" * 1_000)

    assert [tuple(map(len, it)) for it in room.first.diffs[1:]] == [(3, 0)] * 2 + [(0, 3)] * 2


async def test_the_merging_for_newcomers_is_bounded(monkeypatch):
    monkeypatch.setattr(diffs, "MERGE_STEPS_MAX", 5)
    room = Room(LARGE)
    for name in "abcde":
        Viewer(room.topic)
        room.change((name, "toggle"))

    assert [list(it) for it, _ in room.first.diffs] == [["a"], list("bcde")]
