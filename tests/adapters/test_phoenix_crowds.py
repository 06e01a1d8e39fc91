"""Tabs that give up their joins while `authorize` runs, and crowds of them.

In virtual time no agent can answer, so there `authorize` refuses each join. That is a reply too.
"""

import asyncio
import logging
from collections import Counter
from contextlib import nullcontext, suppress

import pytest

from discoagent.adapters.phoenix import PresenceApp
from discoagent.phoenix import session
from discoagent.phoenix.admission import ADMITTED_MAX
from tests.adapters.presence_app import agent, app, authorize, disco  # noqa: F401
from tests.loop_time import VirtualLoop
from tests.phoenix.sockets import OK, connected, error
from tests.waiting import until

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures

REFUSED = error("unauthorized")
JOIN_TIMEOUT = 10  # the defaults of Phoenix's client
REJOIN_AFTER = (1, 2, 5, 10)


def in_virtual_time(story):
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(story())


def warnings(caplog):
    return [it.getMessage() for it in caplog.records if it.levelno >= logging.WARNING]


class Tab:
    """Joins as Phoenix's client does: after a timeout it leaves, pauses, and joins again."""

    def __init__(self, client):
        self._client = client
        self._replies = {}

    async def join_all(self, topics):
        reader = asyncio.create_task(self._read())
        try:
            return await asyncio.gather(*map(self._join, topics))
        finally:
            reader.cancel()

    async def _read(self):
        while True:
            _, ref, _, _, payload = await self._client.read()
            if (reply := self._replies.pop(ref, None)) and not reply.done():
                reply.set_result(payload)

    async def _join(self, topic):
        pauses = iter(REJOIN_AFTER)
        while True:
            ref = await self._client.send(topic, "phx_join")
            reply = self._replies[ref] = asyncio.get_running_loop().create_future()
            with suppress(TimeoutError):
                return await asyncio.wait_for(reply, JOIN_TIMEOUT)
            await self._client.send(topic, "phx_leave")
            await asyncio.sleep(next(pauses, REJOIN_AFTER[-1]))


@pytest.mark.release_only
def test_a_crowd_behind_one_thread_gets_its_replies_with_few_wasted_calls(caplog):
    tabs, rooms, calls = 500, 3, Counter()

    async def story():
        thread = asyncio.Lock()

        async def query(scope, topic, payload):
            async with thread:
                calls["started"] += 1
                await asyncio.sleep(0.025)

        app = PresenceApp(query, idle=3_600)

        async def tab(number):
            async with connected(app) as client:
                topics = [f"room:{(number + it) % 50}" for it in range(rooms)]
                assert await Tab(client).join_all(topics) == [REFUSED] * rooms

        crowd = asyncio.gather(*map(tab, range(tabs)))
        while not crowd.done() and calls["started"] < 2 * tabs * rooms:
            await asyncio.wait([crowd], timeout=1)
        assert calls["started"] < 1.5 * tabs * rooms
        await crowd

    in_virtual_time(story)
    assert 1 <= len(warnings(caplog)) <= 2


@pytest.mark.quick
@pytest.mark.parametrize(("left_after", "cancelled_after"), [(0, 2), (1.5, 2), (10, 10)])
def test_a_leave_cancels_an_authorize_that_is_two_seconds_old(caplog, left_after, cancelled_after):
    ages = []

    async def hanging(scope, topic, payload):
        began = asyncio.get_running_loop().time()
        try:
            await asyncio.Event().wait()
        finally:
            ages.append(asyncio.get_running_loop().time() - began)

    async def story():
        async with connected(PresenceApp(hanging)) as client:
            for topic in ("first", "second"):
                join = await client.send(topic, "phx_join")
                await asyncio.sleep(left_after + 0.001)
                await client.send(topic, "phx_leave")
                assert await client.ask(topic, "phx_leave") == OK
                assert await client.reply(join) == error(session.LEFT)

    in_virtual_time(story)

    assert ages == pytest.approx([cancelled_after] * 2, abs=0.01)
    (line,) = warnings(caplog)
    assert line == (
        "cancelled a slow `authorize`: the client gave up its join of 'first'; make it faster; "
        "see `discoctl manual 'presence#many-browsers-at-once'`"
    )


def test_a_quick_leave_cancels_nothing(caplog):
    """React's StrictMode joins, leaves and joins again. The second call ends after 2.9 s."""
    finished = []

    async def writing(scope, topic, payload):
        await asyncio.sleep(payload["seconds"])
        finished.append(payload["seconds"])

    async def story():
        async with connected(PresenceApp(writing)) as client:
            left = await client.send("room", "phx_join", {"seconds": 1.9})
            await asyncio.sleep(0.001)
            await client.send("room", "phx_leave")
            assert await client.ask("room", "phx_join", {"seconds": 1}) == REFUSED
            assert await client.reply(left) == REFUSED

    in_virtual_time(story)
    assert (finished, warnings(caplog)) == ([1.9, 1], [])


def test_a_slow_authorize_whose_tab_waits_gets_its_turn_beside_topics_that_hang(caplog):
    async def slow(scope, topic, payload):
        await asyncio.sleep(20 if topic == "slow" else 3_600)

    async def story():
        async with connected(PresenceApp(slow)) as client:
            for number in range(2 * ADMITTED_MAX):
                await client.send(f"hangs:{number}", "phx_join")
            join = await client.send("slow", "phx_join")
            await asyncio.sleep(10)
            await client.send("slow", "phx_leave", join_ref="of an earlier join")
            assert await client.reply(join) == REFUSED

    in_virtual_time(story)
    assert warnings(caplog) == []


@pytest.fixture
def impatient(app, monkeypatch):
    """Each `authorize` is slow from its start."""
    monkeypatch.setattr(session, "SLOW_DECISION_SECONDS", 0)


@pytest.mark.parametrize("catches", [False, True])
async def test_a_cancelled_authorize_leaves_no_meta(impatient, disco, catches):
    keys = []

    async def hanging(scope, topic, payload):
        keys.append(payload["key"])
        with suppress(asyncio.CancelledError) if catches else nullcontext():
            await authorize(scope, topic, payload)
        return payload["key"], {}

    async with connected(PresenceApp(hanging)) as client:
        await client.join("given up", key="replaced")
        join = await client.send("given up", "phx_join", {"key": "left", "hang": 1})
        await until(lambda: "left" in keys)
        await client.send("given up", "phx_leave")

        assert await client.reply(join) == error(session.LEFT)
        await until(lambda: not disco.presence("given up"))
        await client.join("given up", key="again")
        assert list(disco.presence("given up")) == ["again"]


async def test_a_leave_does_not_cancel_on_push(impatient):
    began, may_end = asyncio.Event(), asyncio.Event()

    async def on_push(scope, topic, key, event, payload):
        began.set()
        await may_end.wait()
        return True

    async with connected(PresenceApp(authorize, on_push=on_push)) as client:
        await client.join("pushed")
        push = await client.send("pushed", "save")
        await began.wait()
        await client.send("pushed", "phx_leave")
        for _ in range(3):
            await client.beat()
        may_end.set()

        assert await client.reply(push) == OK
