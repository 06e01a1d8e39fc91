"""A large or flooded topic costs the other topics of its server nothing.

The server runs in the test's event loop. So the calls of a blocking `Disco` also block the server,
and all their events wait for it together.
"""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from discoagent.adapters.phoenix import PresenceApp
from discoagent.aio import AsyncDisco
from discoagent.client import Disco
from tests.adapters.presence_app import authorize
from tests.agent.harness import Cluster
from tests.phoenix.sockets import OK, connected
from tests.soak import in_soak
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

PRIVATE = [f"user:{it}" for it in range(50)]
LARGE = {"text": "x" * 15_000}


@pytest.fixture
def cluster():
    with Cluster("a") as cluster:
        yield cluster


@pytest.fixture
def disco(cluster):
    with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        yield disco


@asynccontextmanager
async def serving(cluster, topics, **options):
    """Yield the app, a browser in the empty topic `busy`, and one in the other topics."""
    async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
        app = PresenceApp(authorize, disco=disco, broadcasts=True, **options)
        async with connected(app) as busy, connected(app) as browser:
            await busy.join("busy")
            for topic in topics:
                await browser.join(topic)
            yield app, busy, browser


def flood(disco, megabytes):
    for _ in range(megabytes * 1_000_000 // len(LARGE["text"])):
        disco.broadcast("busy", "noise", LARGE)


async def assert_mail_comes_first(browser, topics):
    """Each topic gets its message, and no `missed` before it."""
    while len(browser.messages()) < len(topics):
        await browser.read()
    pushed = [
        (it[2], it[3]) for it in browser.frames if not it[3].startswith(("phx_", "presence_"))
    ]
    assert sorted(pushed) == sorted((it, "mail") for it in topics)


@pytest.mark.parametrize("crowd", [2_000, in_soak(10_000)])
async def test_a_crowd_costs_a_quiet_topic_no_order_and_no_version(cluster, disco, crowd):
    async with serving(cluster, ["quiet"]) as (app, busy, viewer), connected(app) as joiner:
        for number in range(crowd):
            disco.track("busy", str(number))
        disco.track("quiet", "bob")
        disco.broadcast("quiet", "hello")
        with disco.track("quiet", "eve", {"step": 1}) as visit:
            visit.update({"step": 2})

        joining = await joiner.send("quiet", "phx_join", {"key": "ann"})
        assert await viewer.message() == ("hello", {})
        assert "bob" in viewer.shown("quiet")
        assert await joiner.reply(joining) == OK
        assert "ann" in (await joiner.read())[4]
        await viewer.sees("quiet", {"bob": [{}], "ann": [{}]})
        joins = (it["joins"]["eve"] for it in viewer.diffs() if "eve" in it["joins"])
        assert [meta["step"] for it in joins for meta in it["metas"]] == [1, 2]
        while len(busy.shown("busy")) < crowd:
            await busy.read()


async def test_a_crowd_does_not_delay_the_end_of_a_grace_period(cluster, disco):
    crowd = 2_000
    bob = disco.track("quiet", "bob")
    async with serving(cluster, ["busy", "quiet"], grace=0.001) as (_, _busy, browser):
        for number in range(crowd):
            disco.track("busy", str(number))
        bob.close()

        await browser.sees("quiet", {})
        assert len(browser.shown("busy")) < crowd  # one socket has the frames of both in order


async def test_a_flood_of_messages_costs_private_topics_none(cluster, disco):
    async with serving(cluster, PRIVATE) as (_, busy, browser):
        flood(disco, megabytes=6)
        for topic in PRIVATE:
            disco.broadcast(topic, "mail")
        flood(disco, megabytes=6)

        await assert_mail_comes_first(browser, PRIVATE)
        while await busy.message() != ("missed", {}):  # the flood has exceeded a limit
            pass


@pytest.mark.soak
async def test_unread_messages_at_a_restart_cost_idle_topics_no_missed(cluster, disco):
    """It needs a calm machine: the stopping agent waits only 0.2 s for the server's next read."""
    async with serving(cluster, PRIVATE) as (_, _busy, browser):
        flood(disco, megabytes=4)
        await asyncio.to_thread(cluster["a"].stop)
        await asyncio.to_thread(cluster.start, "a")
        for topic in PRIVATE:
            disco.broadcast(topic, "mail")

        await assert_mail_comes_first(browser, PRIVATE)


async def test_all_topics_resume_and_leave_room_for_watches_of_services():
    servers, topics = 6, PRIVATE[:3]
    few_watches = {"agent.events.watches.WATCHES_PER_USER_MAX": servers - 1}
    with Cluster() as cluster:
        cluster.start("a", constants=few_watches)
        async with AsyncExitStack() as stack:
            browsers = [
                (await stack.enter_async_context(serving(cluster, topics)))[2]
                for _ in range(servers)
            ]
            await asyncio.to_thread(cluster["a"].stop)
            agent = await asyncio.to_thread(cluster.start, "a", constants=few_watches)
            disco = await stack.enter_async_context(AsyncDisco(agent.socket, timeout=DEADLINE))
            for topic in topics:
                await disco.track(topic, "bob")

            for browser in browsers:
                for topic in topics:
                    await browser.sees(topic, {"bob": [{}]})
                assert "phx_error" not in [it[3] for it in browser.frames]
            async with disco.watch("web") as watch:
                assert (await anext(watch)).kind == "synced"
