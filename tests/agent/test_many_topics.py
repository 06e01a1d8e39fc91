"""One user serves a topic for each of 30,000 people."""

import asyncio
import signal
import socket
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager

import pytest

from discoagent.adapters.phoenix import PresenceApp, disconnect
from discoagent.aio import AsyncDisco
from discoagent.client import Disco
from discoagent.client._async import multiplexing
from tests.adapters.presence_app import authorize, on_connect
from tests.agent.harness import Cluster, own_loopback
from tests.phoenix.sockets import OK, connected
from tests.soak import in_soak
from tests.waiting import DEADLINE, until

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(180)]

TOPICS = [f"user:{it}" for it in range(30_000)]
TOPICS_PER_SOCKET = 50


async def in_batches(begin, streams):
    for start in range(0, len(streams), 500):
        await asyncio.gather(*map(begin, streams[start : start + 500]))
    return streams


@pytest.mark.release_only
@pytest.mark.parametrize("count", [10_500, in_soak(len(TOPICS))])
async def test_each_topic_has_a_watch_and_a_listener(count):
    topics = TOPICS[:count]
    with Cluster("a") as cluster:
        async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
            watches = await in_batches(anext, [disco.watch_presence(it) for it in topics])
            listeners = await in_batches(lambda it: it, [disco.listen(it) for it in topics])

            for number in (0, 10_000, count - 1):
                await disco.track(TOPICS[number], "alice")
                await disco.broadcast(TOPICS[number], "mail", {"number": number})

                assert (await anext(watches[number])).key == "alice"
                assert (await anext(listeners[number])).payload == {"number": number}


async def restart(cluster):
    """Restart the agent with a silent seed: it takes requests long before it answers watches."""
    await asyncio.to_thread(cluster["a"].stop)
    with socket.create_server((own_loopback(), 0)) as seed:
        join = ["{}:{}".format(*seed.getsockname())]
        return await asyncio.to_thread(cluster.start, "a", join=join)


class Server:
    """A `PresenceApp` with `visitor`, a socket without topics, and further ones that have many."""

    def __init__(self, app, visitor, sockets, topics):
        (self._hub,) = app._hubs.values()
        self._sockets, self._topics, self.visitor = sockets, topics, visitor

    def resumed(self):
        """Return the number of topics whose watch and listener are both in place."""
        kinds = self._hub.topics, self._hub.relays
        return sum(all(it.find(name)._is_current for it in kinds) for name in self._topics)

    async def assert_join_and_logout_work(self, agent, joining):
        assert await self.visitor.reply(joining) == OK
        with Disco(agent.socket, timeout=DEADLINE) as disco:
            await asyncio.to_thread(disconnect, disco, "visitor")
        assert await self.visitor.close_code() == 1001

    async def assert_topics_work(self):
        for browser, topic in self._sockets.items():
            await self._hub.disco.track(topic, "bob")
            await browser.sees(topic, {"bob": [{}]})
            await self._hub.relays.find(topic).current()
            await self._hub.disco.broadcast(topic, "mail")
            while ("mail", {}) not in browser.messages():
                await browser.read()


@asynccontextmanager
async def serving(agent, topics):
    async with AsyncExitStack() as stack:
        disco = await stack.enter_async_context(AsyncDisco(agent.socket, timeout=DEADLINE))
        app = PresenceApp(authorize, disco=disco, on_connect=on_connect, broadcasts=True, idle=600)
        sockets = {}
        for number, topic in enumerate(topics):
            if number % TOPICS_PER_SOCKET == 0:
                browser = await stack.enter_async_context(connected(app, user=str(number)))
            await browser.join(topic)
            sockets[browser] = topic
        visitor = await stack.enter_async_context(connected(app, user="visitor"))
        yield Server(app, visitor, sockets, topics)


async def test_a_join_and_a_logout_do_not_wait_for_the_topics(monkeypatch):
    rounds, may_go_on = Counter(), asyncio.Event()
    subscribe_some = multiplexing.Multiplexer._subscribe_some

    async def only_one_round(multiplexer):
        has_progress = await subscribe_some(multiplexer)
        rounds[multiplexer] += 1
        await may_go_on.wait()
        return has_progress

    with Cluster("a") as cluster:
        async with serving(cluster["a"], TOPICS[:100]) as server:
            monkeypatch.setattr(multiplexing, "NAMES_MAX", 10)
            monkeypatch.setattr(multiplexing.Multiplexer, "_subscribe_some", only_one_round)
            await asyncio.to_thread(cluster["a"].stop)
            joining = await server.visitor.send("new", "phx_join", {"key": "alice"})
            await until(lambda: server._hub.relays.find("new"))
            agent = await asyncio.to_thread(cluster.start, "a")

            await server.assert_join_and_logout_work(agent, joining)

            assert (server.resumed(), list(rounds.values())) == (10, [1, 1])
            may_go_on.set()
            await server.assert_topics_work()


@contextmanager
def third_of_a_core():
    """Let the main thread sleep for twice the CPU time that it uses."""
    used = time.thread_time()

    def sleep(*_):
        nonlocal used
        before, used = used, time.thread_time()
        time.sleep(2 * (used - before))

    former = signal.signal(signal.SIGPROF, sleep)
    signal.setitimer(signal.ITIMER_PROF, 0.05, 0.05)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, former)


def assert_no_connection_was_closed(agent):
    assert not [it for it in agent.lines if "does not read its answers" in it]


@pytest.mark.soak
@pytest.mark.timeout(600)
async def test_a_slow_server_keeps_its_connection():
    topics = TOPICS[:10_000]
    with Cluster("a") as cluster:
        async with serving(cluster["a"], topics) as server:
            with third_of_a_core():
                agent = await restart(cluster)
                joining = await server.visitor.send("new", "phx_join", {"key": "alice"})
                await server.assert_join_and_logout_work(agent, joining)
                await server.assert_topics_work()

            assert server.resumed() == len(topics)
            assert_no_connection_was_closed(agent)


@pytest.mark.soak
async def test_a_blocked_loop_keeps_its_connection():
    topics, links = TOPICS[:4_000], []

    def on_link(up):
        links.append(up)
        if len(links) == 2 * len(topics) - 10:
            time.sleep(6)  # the agent waits 2 s for a client that does not read

    with Cluster("a") as cluster:
        async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
            watches = [disco.watch_presence(it, on_link=on_link) for it in topics]
            events = [asyncio.ensure_future(anext(it)) for it in await in_batches(anext, watches)]
            agent = await restart(cluster)
            await until(lambda: len(links) >= 2 * len(topics))

            await disco.track(topics[-1], "alice")
            assert (await events[-1]).key == "alice"
            assert links.count(False) == len(topics)
            assert_no_connection_was_closed(agent)
            for event in events:
                event.cancel()


@pytest.mark.soak
@pytest.mark.timeout(600)
async def test_100_000_topics_miss_nothing_at_a_restart():
    topics = [f"user:{it}" for it in range(100_000)]
    with Cluster("a") as cluster:
        async with serving(cluster["a"], topics) as server:
            await restart(cluster)
            await server.assert_topics_work()

            assert server.resumed() == len(topics)
            assert all(it.messages() == [("mail", {})] for it in server._sockets)
