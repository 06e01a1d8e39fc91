"""The watches of an `AsyncDisco` take turns while they wait for the agent, and when they resume."""

import asyncio
import time

import pytest

from discoagent.aio import AsyncDisco
from discoagent.api.protocol import Status
from discoagent.client._async import resuming
from discoagent.client._async.connection import AsyncConnection
from discoagent.client._sync.connection import RETRY_SECONDS
from discoagent.client.watching.keys import LOGOUT_TOPIC
from discoagent.errors import AgentUnavailable, Refused, TimeoutExpired
from tests.agent.harness import Cluster
from tests.agent.sites import Sites
from tests.client.stub import Stub, friendly
from tests.client.withheld import Withheld
from tests.soak import in_soak
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough


@pytest.fixture
def cluster():
    with Cluster("a") as cluster:
        yield cluster


async def synced(watch):
    assert (await anext(watch)).kind == "synced"
    return watch


def read(streams):
    return [asyncio.ensure_future(anext(it, None)) for it in streams]


async def test_one_watch_at_a_time_tries_to_reach_the_agent(cluster, monkeypatch):
    attempts, links, connect = [], [], AsyncConnection.__init__

    def counted(*arguments):
        attempts.append(time.monotonic())
        connect(*arguments)

    async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
        watches = [await synced(disco.watch_presence("t", on_link=links.append)) for _ in range(99)]
        monkeypatch.setattr(AsyncConnection, "__init__", counted)
        cluster["a"].stop()
        events = read(watches)
        await until(lambda: len(links) == len(watches) and len(attempts) > 3)

        assert len(attempts) <= 2 + (attempts[-1] - attempts[0]) / min(RETRY_SECONDS)
        if isinstance(loop := asyncio.get_running_loop(), asyncio.BaseEventLoop):  # not uvloop
            assert sum(not it.cancelled() for it in loop._scheduled) < 10
        with cluster.start("a").raw() as raw:
            raw.ask("track", topic="t", key="alice")
            assert {it.key for it in await asyncio.gather(*events)} == {"alice"}


async def test_the_oldest_watches_resume_first(cluster):
    links = []
    cluster["a"].stop()
    async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE, require=False) as disco:
        watches = [
            await disco.watch_presence("t", on_link=lambda up, it=it: up and links.append(it))
            for it in range(5)
        ]
        cluster.start("a")
        await asyncio.gather(*read(reversed(watches)))

    assert links == [4, 0, 1, 2, 3]  # the first one has found the agent


async def test_a_watch_that_waits_for_its_turn_honours_close_poll_and_timeout(cluster, monkeypatch):
    monkeypatch.setattr(resuming, "pause_before", lambda _: 2 * DEADLINE)
    cluster["a"].stop()
    async with AsyncDisco(cluster["a"].socket, require=False) as disco:
        closed, polled, last = [await disco.watch_presence("t") for _ in range(3)]
        events = read([closed, last])

        assert (await polled.poll(0), await polled.poll(0.01)) == (None, None)
        with pytest.raises(TimeoutExpired):
            await anext(disco.watch_presence("t", timeout=0.01))
        await closed.close()
        assert await events[0] is None
    assert await events[1] is None


async def test_a_watch_that_is_not_read_any_more_keeps_no_turn(cluster, monkeypatch):
    monkeypatch.setattr(resuming, "SLOTS_MAX", 1)
    async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
        unread, polled, *others = [await synced(disco.watch_presence("t")) for _ in range(7)]
        withheld = Withheld(monkeypatch, lambda _: True)
        cluster["a"].stop()
        cluster.start("a")
        while not withheld.streams:
            assert await polled.poll(0) is None
        running, admitted, waiting, closed, last = read(others)
        await until(lambda: len(withheld.streams) == 2)

        waiting.cancel()
        running.cancel()
        await asyncio.sleep(0)  # the next one gets its turn, but has not run yet
        admitted.cancel()
        await until(lambda: len(withheld.streams) == 3)
        await others[3].close()
        await until(lambda: len(withheld.streams) == 4)
        withheld.release()

        await disco.track("t", "alice")
        assert (await closed, (await last).key) == (None, "alice")
        for watch in (unread, polled, *others[:3]):
            assert (await anext(watch)).key == "alice"


async def test_logouts_services_and_listeners_do_not_wait_for_topics(cluster, monkeypatch):
    monkeypatch.setattr(resuming, "SLOTS_MAX", 1)
    Withheld(monkeypatch, lambda it: it["topics"] == ["t"])
    cluster["a"].stop()
    async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE, require=False) as disco:
        topic, logouts = await disco.watch_presence("t"), await disco.watch_presence(LOGOUT_TOPIC)
        services, listener = await disco.watch("web"), await disco.listen("news")
        cluster.start("a")
        stuck, *others = read([topic, logouts, services, listener])

        assert [it.kind for it in await asyncio.gather(*others)] == ["synced", "synced", "missed"]
    assert await stuck is None


@pytest.mark.parametrize("count", [2 * resuming.SLOTS_MAX, in_soak(2_000)])
async def test_an_unreachable_datacenter_holds_up_no_other_watch(count, monkeypatch):
    monkeypatch.setattr(resuming, "REMOTE_SLOT_SECONDS", 10 * DEADLINE)
    with Sites("east", "west", agents=()) as sites:
        async with AsyncDisco(sites["east"]["g1"].socket, timeout=DEADLINE) as disco:
            remote = [await synced(disco.watch_presence("t", dc="west")) for _ in range(count)]
            local = await synced(disco.watch_presence("t"))
            sites.cut()
            sites["east"]["g1"].stop()
            sites.start("east", "g1")
            *remote_events, local_event = read([*remote, local])

            await disco.track("t", "alice")
            assert (await local_event).key == "alice"
            sites.heal()
            with sites["west"]["g1"].raw() as raw:
                raw.ask("track", topic="t", key="bob")
                assert {it.key for it in await asyncio.gather(*remote_events)} == {"bob"}


async def test_the_turn_of_another_datacenter_ends_without_an_answer(cluster, monkeypatch):
    monkeypatch.setattr(resuming, "SLOTS_MAX", 1)
    monkeypatch.setattr(resuming, "REMOTE_SLOT_SECONDS", 0.01)
    withheld, links = Withheld(monkeypatch, lambda _: True), []
    cluster["a"].stop()
    async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE, require=False) as disco:
        events = read([await disco.watch(dc="west", on_link=links.append) for _ in range(3)])
        cluster.start("a")

        await until(lambda: links.count(True) == len(withheld.streams) == 3)
    await asyncio.gather(*events)


async def test_a_listener_survives_an_agent_that_stops_while_it_resumes(cluster, monkeypatch):
    links = []
    async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
        listener = await disco.listen("t", on_link=links.append)
        withheld = Withheld(monkeypatch, lambda _: True)
        cluster["a"].kill()
        cluster.start("a")
        (first,) = read([listener])
        await until(lambda: any(withheld.streams.values()))
        (replies,) = withheld.streams.values()
        refusal = AgentUnavailable("the agent is stopping: try again in a moment")
        replies[:] = [replies[0]._replace(status=Status.ERROR, body=refusal.to_json())]
        withheld.release()

        assert ((await first).kind, links) == ("missed", [False, True])
        await disco.broadcast("t", "hello")
        assert (await anext(listener)).event == "hello"


async def test_a_watch_that_is_refused_at_a_limit_raises_instead_of_retrying(tmp_path):
    def full(operation, number, arguments):
        if operation == "watch":
            return [(number, 1, AgentUnavailable("it is full", kind="limit").to_json())]
        return friendly(operation, number, arguments)

    path = str(tmp_path / "a.sock")
    with Stub(path, full):
        async with AsyncDisco(path, timeout=DEADLINE) as disco:
            with pytest.raises(AgentUnavailable, match="it is full"):
                await disco.watch().poll(DEADLINE)


async def test_listeners_wait_at_a_limit_while_they_resume(cluster, monkeypatch, caplog):
    """The agent refuses like this while it looks up the groups of a user for its policy."""
    async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
        limited, refused = await disco.listen("limited"), await disco.listen("refused")
        withheld = Withheld(monkeypatch, lambda _: True)
        cluster["a"].kill()
        cluster.start("a")
        first, last = read([limited, refused])
        await until(lambda: sum(map(bool, withheld.streams.values())) == 2)
        limit = AgentUnavailable("the groups are still being looked up", kind="limit")
        for replies in withheld.streams.values():
            is_limited = "limited" in replies[0].call.arguments["topics"]
            refusal = limit if is_limited else Refused("reserved", kind="policy")
            replies[:] = [replies[0]._replace(status=Status.ERROR, body=refusal.to_json())]
        withheld.release()

        with pytest.raises(Refused):
            await last
        assert (await first).kind == "missed"
        await disco.broadcast("limited", "hello")
        assert (await anext(limited)).event == "hello"
    assert limit.message in caplog.text
