"""One event concerns thousands of private topics at once. Work is counted in passes of the loop."""

import asyncio
import gc
import signal
import weakref
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from discoagent import Disco
from discoagent.adapters.phoenix import PresenceApp
from discoagent.aio import AsyncDisco
from discoagent.client._async import connection
from tests.adapters.presence_app import authorize
from tests.agent.harness import Cluster
from tests.phoenix.sockets import OK, connected
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough


@asynccontextmanager
async def serving(count):
    """Yield a cluster, the server's hub, and a browser that has joined so many topics."""
    async with AsyncExitStack() as stack:
        cluster = stack.enter_context(Cluster("a"))
        own = await stack.enter_async_context(AsyncDisco(cluster["a"].socket, timeout=DEADLINE))
        app = PresenceApp(authorize, disco=own, broadcasts=True)
        browser = await stack.enter_async_context(connected(app))
        for number in range(count):
            await browser.join(f"user:{number}")
        (hub,) = app._hubs.values()
        yield cluster, hub, browser


def mail_each(cluster, count, payload):
    """The server is blocked meanwhile, so the messages reach it together."""
    with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        for number in range(count):
            disco.broadcast(f"user:{number}", "mail", payload)


async def frames_by_pass(browser, count, event):
    """Read so many frames; return their number in each pass of the loop that had any."""

    async def read():
        for _ in range(count):
            assert (await browser.read())[3] == event

    counts, reader = [], asyncio.Task(read())
    while not reader.done():
        before = len(browser.frames)
        await asyncio.sleep(0)
        counts.append(len(browser.frames) - before)
    reader.result()
    return [it for it in counts if it]


@pytest.mark.release_only
async def test_a_thousand_topics_need_few_passes():
    async with serving(1_000) as (cluster, _, browser):
        await asyncio.to_thread(cluster["a"].stop, signal.SIGKILL)
        cluster.start("a")
        assert len(await frames_by_pass(browser, 1_000, "missed")) < 50

        mail_each(cluster, 1_000, {})
        assert len(await frames_by_pass(browser, 1_000, "mail")) < 100


async def test_a_burst_beyond_the_outbox_of_one_socket_loses_nothing():
    async with serving(300) as (cluster, _, browser):
        mail_each(cluster, 300, {"text": "x" * 8_000})

        assert sum(await frames_by_pass(browser, 300, "mail")) == 300


async def test_each_pass_reads_a_bounded_number_of_replies(monkeypatch):
    async with serving(100) as (cluster, _, browser):
        monkeypatch.setattr(connection, "REPLIES_PER_LOOK", 2)
        monkeypatch.setattr("discoagent.client._sync.connection.READ_BYTES", 64)
        mail_each(cluster, 100, {})

        # The loop and the connection each call for one read, and a socket may lag by a pass.
        assert max(await frames_by_pass(browser, 100, "mail")) <= 2 * 2 * 2


@pytest.fixture
def no_collector():
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_collector")
async def test_after_a_restart_a_topic_is_freed_when_its_last_channel_leaves():
    async with serving(2) as (cluster, hub, browser):
        mail_each(cluster, 2, {})
        await frames_by_pass(browser, 2, "mail")
        await asyncio.to_thread(cluster["a"].stop)
        await asyncio.to_thread(cluster.start, "a")
        await browser.join("resumed")
        streams = weakref.WeakSet(it.find("user:0") for it in (hub.relays, hub.topics))

        assert await browser.ask("user:0", "phx_leave") == OK

        await until(lambda: not streams)
