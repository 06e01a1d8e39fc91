"""A server keeps its idle topics in multiplexed streams, and browsers notice no difference."""

import asyncio
import os
import signal
from contextlib import asynccontextmanager

import pytest

from discoagent.adapters.phoenix import PresenceApp
from discoagent.aio import AsyncDisco
from discoagent.api.protocol import WATCH_CREDIT
from discoagent.client import Disco
from discoagent.client._async import multiplexing
from discoagent.phoenix.relays import Relay
from discoagent.store.directory import LISTENERS_NAME
from tests.adapters.presence_app import authorize
from tests.agent.constants import FEW_TOPICS, ORDINARY, SUBSCRIBED
from tests.agent.harness import NO_DOORS, Cluster, scratch_directory, start_agent
from tests.agent.programs import hung_lookups
from tests.doors.door import HttpDoor
from tests.doors.presence import presence_socket
from tests.phoenix.sockets import OK, connected, error
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough

TOPICS = [f"user:{it}" for it in range(SUBSCRIBED + ORDINARY)]


@asynccontextmanager
async def serving(constants=None):
    """Yield a cluster, a blocking client, the server's client, and a browser."""
    with Cluster() as cluster:
        socket = cluster.start("a", constants=constants).socket
        with Disco(socket, timeout=DEADLINE) as disco:
            async with AsyncDisco(socket, timeout=DEADLINE) as own:
                app = PresenceApp(authorize, disco=own, broadcasts=True)
                async with connected(app) as browser:
                    browser.app = app
                    yield cluster, disco, own, browser


async def assert_mail_arrives(disco, browser, topics):
    for topic in topics:
        disco.broadcast(topic, "mail", {"to": topic})
        assert await browser.message() == ("mail", {"to": topic})


@pytest.mark.quick
async def test_a_topic_without_metas_has_no_task():
    async with serving() as (_, disco, _, browser):
        await browser.beat()
        tasks = len(asyncio.all_tasks())
        for topic in TOPICS:
            await browser.join(topic)
        await assert_mail_arrives(disco, browser, TOPICS + TOPICS[:1] * 2 * WATCH_CREDIT)

        await until(lambda: len(asyncio.all_tasks()) == tasks)


async def test_beyond_the_quota_a_topic_gets_ordinary_streams_and_then_an_error(caplog):
    async with serving(FEW_TOPICS) as (_, disco, _, browser):
        for topic in TOPICS:
            await browser.join(topic)

        assert await browser.ask("one too many", "phx_join") == error("invalid")
        assert "the maximum for one user" in caplog.text
        await assert_mail_arrives(disco, browser, TOPICS)


@asynccontextmanager
async def unread(own):
    """Leave the agent's answers to a client in the socket during the block."""
    connection = await own._pool.connect()
    loop, descriptor = asyncio.get_running_loop(), connection._connection.descriptor
    loop.remove_reader(descriptor)
    yield connection
    loop.add_reader(descriptor, connection._look)


async def leave_idle(disco, own, browser, topic):
    await browser.join(topic)
    assert await browser.ask(topic, "phx_leave") == OK


async def leave_opened(disco, own, browser, topic):
    await browser.join(topic, key="ann")
    await assert_mail_arrives(disco, browser, [topic])
    assert await browser.ask(topic, "phx_leave") == OK


async def leave_while_opening(disco, own, browser, topic):
    await browser.join(topic)
    async with unread(own):
        disco.track(topic, "bob").close()
        disco.broadcast(topic, "unread")
        assert await browser.ask(topic, "phx_leave") == OK


async def leave_while_subscribing(disco, own, browser, topic):
    async with unread(own) as connection:
        requests = len(connection._streams)
        async with connected(browser.app) as other:
            await other.send(topic, "phx_join")
            await until(lambda: len(connection._streams) == requests + 2)
    await until(lambda: len(connection._streams) == requests)


@pytest.mark.parametrize(
    ("leave", "others"),
    [
        (leave_idle, 1),
        (leave_opened, 1),
        (leave_while_opening, 1),
        (leave_while_opening, 0),  # the last leave also ends the multiplexed streams
        (leave_while_subscribing, 1),
    ],
)
async def test_a_leave_frees_the_quotas_in_the_agent(leave, others):
    async with serving(FEW_TOPICS) as (_, disco, own, browser):
        for topic in TOPICS[:others]:
            await browser.join(topic)
        for number in range(len(TOPICS)):
            await leave(disco, own, browser, f"left:{number}")

        for topic in TOPICS[others:]:
            await browser.join(topic)
        await assert_mail_arrives(disco, browser, TOPICS)


async def test_a_visit_before_the_topic_has_resumed_is_shown():
    async with serving() as (cluster, disco, _, browser):
        for topic in TOPICS:
            await browser.join(topic)
        await asyncio.to_thread(cluster["a"].stop)
        cluster.start("a")  # the server is blocked from here on
        with disco.track(TOPICS[0], "eve", {"step": 1}) as visit:
            visit.update({"step": 2})
        disco.track(TOPICS[1], "bob")

        await browser.sees(TOPICS[1], {"bob": [{}]})
        while not any("eve" in it["leaves"] and not it["joins"] for it in browser.diffs()):
            await browser.read()
        joins = (it["joins"]["eve"] for it in browser.diffs() if "eve" in it["joins"])
        assert [meta["step"] for it in joins for meta in it["metas"]] == [1, 2]


async def test_a_visit_before_the_join_is_not_shown_after_a_restart():
    async with serving() as (cluster, disco, _, browser):
        await browser.join("first")
        disco.track("second", "eve").close()
        await browser.join("second")
        await asyncio.to_thread(cluster["a"].stop)
        await asyncio.to_thread(cluster.start, "a")
        await browser.join("third")
        disco.track("second", "bob")

        await browser.sees("second", {"bob": [{}]})
        assert len(browser.diffs()) == 1


@pytest.mark.parametrize("stop", [signal.SIGKILL, signal.SIGTERM], ids=["crash", "lost file"])
async def test_a_gap_is_missed_once_the_listener_is_back(stop):
    async with serving() as (cluster, disco, _, browser):
        for topic in TOPICS:
            await browser.join(topic)
        await assert_mail_arrives(disco, browser, TOPICS[:1])
        await asyncio.to_thread(cluster["a"].stop, stop)
        (cluster["a"].state / LISTENERS_NAME).unlink(missing_ok=stop == signal.SIGKILL)
        await asyncio.to_thread(cluster.start, "a")

        assert [await browser.message() for _ in TOPICS] == [("missed", {})] * len(TOPICS)
        await assert_mail_arrives(disco, browser, TOPICS)


@pytest.mark.parametrize(("size", "is_lost"), [(1, False), (15_000, True)], ids=["few", "many"])
async def test_unread_messages_at_a_restart_concern_only_their_topic(monkeypatch, size, is_lost):
    may_deliver, deliver = asyncio.Event(), Relay._deliver

    async def deliver_slowly(relay, message):
        if relay.name == "busy":
            await may_deliver.wait()
        await deliver(relay, message)

    monkeypatch.setattr(Relay, "_deliver", deliver_slowly)
    async with serving() as (cluster, disco, own, browser):
        for topic in ("busy", *TOPICS):
            await browser.join(topic)
        sent = [str(it) for it in range(100)]
        for event in sent:
            await own.broadcast("busy", event, {"text": "x" * size})
        await assert_mail_arrives(disco, browser, TOPICS[:1])
        await asyncio.to_thread(cluster["a"].stop)
        await asyncio.to_thread(cluster.start, "a")
        await assert_mail_arrives(disco, browser, TOPICS)

        disco.broadcast("busy", "after")
        may_deliver.set()
        while (await browser.message())[0] not in ("missed", "after"):
            pass

    events = [event for event, _ in browser.messages() if event != "mail"]
    assert events == ([*sent[:WATCH_CREDIT], "missed"] if is_lost else [*sent, "after"])


async def test_closing_the_client_ends_idle_channels():
    async with serving() as (_, _, own, browser):
        await browser.join("idle")
        await own.close()

        assert (await browser.read())[2:4] == ["idle", "phx_error"]


async def test_a_hung_lookup_of_groups_delays_only_the_topics_that_need_it(monkeypatch):
    monkeypatch.setattr(multiplexing, "NAMES_MAX", 2)
    with scratch_directory() as directory:
        file, hang = directory / "agent.toml", directory / "agent.toml.hang"
        file.write_text(f'[policy]\nlisten = {{ "user:*" = ["@{os.getegid()}"] }}\n')
        hang.touch()
        options = {"program": hung_lookups.__name__, "arguments": ["--config", str(file)]}
        with start_agent(directory, **options) as agent, Disco(agent.socket) as disco:
            async with (
                AsyncDisco(agent.socket) as own,
                connected(app := PresenceApp(authorize, disco=own, broadcasts=True)) as browser,
            ):
                joins = [await browser.send(it, "phx_join") for it in TOPICS]
                await browser.join("open")
                await assert_mail_arrives(disco, browser, ["open"])
                assert {it[2] for it in browser.frames} == {"open"}

                hang.unlink()
                assert [await browser.reply(it) for it in joins] == [OK] * len(TOPICS)
                await assert_mail_arrives(disco, browser, TOPICS)
                (hub,) = app._hubs.values()
                assert all(hub.relays.find(it)._subscription.stream for it in TOPICS)


@pytest.mark.root
async def test_at_a_resume_the_policy_ends_only_the_topic_that_it_forbids():
    with scratch_directory() as directory:
        file = directory / "agent.toml"
        file.write_text("")
        options = {"settings": {"socket_mode": "0666", **NO_DOORS}}
        options["arguments"] = ["--config", str(file)]
        with (
            start_agent(directory, **options) as agent,
            HttpDoor(agent.socket, module="tests.doors.unprivileged") as door,
            Disco(agent.socket) as disco,
        ):
            async with presence_socket.connected(door) as server:
                for topic in ("secret", "open"):
                    await server.join(topic, broadcasts=True)
                file.write_text("[policy]\nlisten = { secret = [] }\n")
                agent.stop()
                with start_agent(directory, bind=agent.bind, **options):
                    disco.broadcast("secret", "reserved")
                    assert (await server.read())[2:4] == ["secret", "phx_error"]
                    await assert_mail_arrives(disco, server, ["open"])
