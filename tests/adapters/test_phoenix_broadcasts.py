"""Broadcasts through `PresenceApp`, against a real agent."""

import asyncio
import re
import signal
from contextlib import ExitStack
from typing import Any

import pytest

from discoagent.adapters import phoenix
from discoagent.adapters.phoenix import PresenceApp
from discoagent.aio import AsyncDisco
from discoagent.api.protocol import Status
from discoagent.client import calls
from discoagent.client._async.multiplexing import Multiplexer
from discoagent.client.session import Reply
from discoagent.errors import AgentUnavailable, InvalidRequest, Refused
from discoagent.phoenix import frames, hub, metas, outbox, relays
from tests.adapters.presence_app import FAILURES, SECRET, agent, authorize, disco  # noqa: F401
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import STRANGER, as_user
from tests.house.project import ROOT
from tests.phoenix.sockets import OK, connected, error
from tests.waiting import DEADLINE, until

# ruff: noqa: F811 - fixtures


async def on_push(scope, topic, key, event, payload):
    """Do what the payload says; by default, broadcast the arguments."""
    await asyncio.sleep(payload.get("sleep", 0))
    if "fail" in payload:
        raise FAILURES[payload["fail"]](SECRET)
    told = {"path": scope["path"], "topic": topic, "key": key, **payload}
    return payload.get("verdict", (event, told))


def chat(**options):
    return PresenceApp(authorize, **{"broadcasts": True, "on_push": on_push, **options})


@pytest.fixture
def app(agent, monkeypatch):
    monkeypatch.setenv("DISCO_SOCKET", agent.socket)
    return chat()


@pytest.fixture
def listeners(monkeypatch):
    """The subscriptions of all listeners that servers have opened."""
    made, subscribe = [], relays.Relay._subscribe

    def recorded(*arguments):
        made.append(subscribe(*arguments))
        return made[-1]

    monkeypatch.setattr(relays.Relay, "_subscribe", recorded)
    return made


# -- to browsers -----------------------------------------------------------------------------------


async def test_a_channel_gets_the_messages_of_its_topic(app, disco):
    async with connected(app) as client:
        disco.broadcast("news", "before")
        await client.join("news")
        disco.broadcast("elsewhere", "other")
        disco.broadcast("news", "said", {"text": "<b>é\n"})
        assert await client.read() == [None, None, "news", "said", {"text": "<b>é\n"}]


async def test_a_join_waits_for_its_listener(app, disco, monkeypatch):
    waiting, open_relay = [], relays.Relay.open
    monkeypatch.setattr(relays.Relay, "open", lambda it: waiting.append(it))  # noqa: PLW0108
    async with connected(app) as client:
        joining = await client.send("first", "phx_join")
        async with connected(chat(broadcasts=False)) as other:  # a join that needs no listener
            await other.join("first", key="a")
        await client.beat()
        assert len(client.frames) == 1

        open_relay(*waiting)
        assert await client.reply(joining) == OK
        disco.broadcast("first", "at once")
        assert await client.message() == ("at once", {})


async def test_a_join_that_waits_for_its_meta_gets_no_message_yet(app, disco, monkeypatch):
    asked, may_track, track = asyncio.Event(), asyncio.Event(), metas.track_or_draft

    async def later(*arguments):
        asked.set()
        await may_track.wait()
        return await track(*arguments)

    monkeypatch.setattr(metas, "track_or_draft", later)
    async with connected(app) as early, connected(app) as client:
        await early.join("waits")
        await client.send("waits", "phx_join", {"key": "a"})
        await asked.wait()
        disco.broadcast("waits", "before")
        await early.message()
        may_track.set()

        assert [(await client.read())[3] for _ in range(2)] == ["phx_reply", "presence_state"]


async def test_channels_share_a_listener_and_the_text_of_a_message(
    app, disco, listeners, monkeypatch
):
    encoded, push = [], frames.push
    monkeypatch.setattr(frames, "push", lambda *it: encoded.append(it[2]) or push(*it))
    async with connected(app) as one, connected(app) as other:
        for client in (one, other):
            await client.join("shared")
        disco.broadcast("shared", "both")
        assert [await it.message() for it in (one, other)] == [("both", {})] * 2
        assert encoded.count("both") == 1

        assert await one.ask("shared", "phx_leave") == OK
        disco.broadcast("shared", "one")
        assert await other.message() == ("one", {})
        await one.beat()
        assert one.messages() == [("both", {})]

        (listener,) = listeners
        assert listener.stream is not None
        assert await other.ask("shared", "phx_leave") == OK
        assert listener.stream is None


@pytest.mark.usefixtures("app")
async def test_by_default_there_is_no_listener_and_on_push_only_sends(disco, listeners):
    async with connected(PresenceApp(authorize, on_push=on_push)) as client:
        await client.join("quiet")
        with disco.listen("quiet") as heard:
            assert await client.ask("quiet", "say") == OK
            assert next(heard).event == "say"
        await client.beat()

    assert (listeners, client.messages()) == ([], [])


async def test_a_stuck_browser_loses_messages_but_not_its_socket(app, disco, monkeypatch, caplog):
    """One `missed` marks the gap. It loses no diff, and other sockets lose nothing."""
    text = "x" * 16_000
    async with connected(app) as reader, connected(app, unread=1) as stuck:
        await stuck.join("flood", key="stuck")
        await reader.join("flood")
        disco.broadcast("flood", "first")
        for client in (stuck, reader):
            await client.message()
        monkeypatch.setattr(outbox, "SEND_SECONDS_MAX", 0)
        for number in range(100):
            disco.broadcast("flood", "big", {"n": number, "text": text})
        assert [(await reader.message())[1]["n"] for _ in range(100)] == list(range(100))
        disco.track("flood", "later")
        await reader.sees("flood", {"stuck": [{}], "later": [{}]})

        for _ in range(3):  # then there is room, but its `missed` is still unsent
            await stuck.message()
        disco.broadcast("flood", "within the gap")
        await reader.message()
        await stuck.sees("flood", {"stuck": [{}], "later": [{}]})
        disco.broadcast("flood", "last")
        await stuck.message()

    _, *kept, gap, last = stuck.messages()
    assert [it["n"] for _, it in kept] == list(range(len(kept)))
    assert 0 < len(kept) - 2**20 // len(text) <= 3  # two are in the network
    assert (gap, last) == (("missed", {}), ("last", {}))
    assert caplog.text.count("reads too slowly: it loses messages of 'flood'") == 1


async def test_unsent_replies_still_end_a_socket_with_messages(app, disco, monkeypatch):
    async with connected(app, unread=1) as stuck:
        await stuck.join("replies", key="stuck")
        disco.broadcast("replies", "first")
        await stuck.message()
        monkeypatch.setattr(outbox, "UNSENT_BYTES_MAX", 100)
        for _ in range(10):
            await stuck.send("phoenix", "heartbeat")

        await until(lambda: not disco.presence("replies"))


@pytest.mark.parametrize("require", [True, False])
async def test_a_crash_of_the_agent_is_missed_and_requests_wait(require, monkeypatch):
    monkeypatch.setattr(hub, "AGENT_WAIT_SECONDS", DEADLINE)
    with scratch_directory() as directory, start_agent(directory) as agent, ExitStack() as later:
        async with AsyncDisco(agent.socket, require=require, timeout=DEADLINE) as disco:
            app = chat(disco=disco)
            async with connected(app) as early, connected(app) as late:
                await early.join("room", key="early")
                agent.stop(signal.SIGKILL)
                (shared,) = app._hubs.values()
                await until(lambda: shared.relays._by_name["room"]._is_away)
                push = await early.send("room", "meanwhile", {"verdict": ["meanwhile", {}]})
                joins = [await late.send(it, "phx_join") for it in ("room", "new")]
                await late.beat()
                assert len(late.frames) == 1

                later.enter_context(
                    await asyncio.to_thread(start_agent, directory, bind=agent.bind)
                )
                assert [await late.reply(it) for it in joins] == [OK, OK]
                assert await early.reply(push) == OK
                for topic, client in [("room", early), ("new", late)]:
                    await disco.broadcast(topic, "after", {"on": topic})
                    while ("after", {"on": topic}) not in client.messages():
                        await client.read()

    assert [event for event, _ in early.messages()] == ["missed", "meanwhile", "after"]
    assert "phx_error" not in [it[3] for it in early.frames]


@pytest.mark.parametrize(
    "refusal",
    [
        Refused("uid 33 may not listen", kind="policy", field="topics"),
        InvalidRequest("uid 33 has 10000 listeners", kind="limit", field="topics"),
    ],
    ids=lambda it: it.kind,
)
async def test_a_refused_listener_refuses_the_join(app, disco, monkeypatch, caplog, refusal):
    """The browser learns only the kind, and the log the cause. A later join asks again."""

    def refuse(*_, **__):
        raise refusal

    async with connected(app) as client:
        with monkeypatch.context() as patch:
            patch.setattr(Multiplexer, "add", lambda _, it: it.on_declined())
            patch.setattr(AsyncDisco, "listen", refuse)
            assert await client.ask(refusal.kind, "phx_join", {"key": "a"}) == error(refusal.kind)
        assert disco.presence(refusal.kind) == {}
        await client.join(refusal.kind)

    assert refusal.message in caplog.text


@pytest.mark.root
def test_the_policy_applies_to_the_user_of_the_server():
    async def replies(socket):
        async with (
            AsyncDisco(socket, timeout=DEADLINE) as disco,
            connected(chat(disco=disco)) as client,
        ):
            asked = [("secret", "phx_join"), ("news", "phx_join"), ("news", "say")]
            return [await client.ask(*it) for it in asked]

    with scratch_directory() as directory:
        config = directory / "agent.toml"
        policy = "[policy]\nlisten = { secret = [] }\nbroadcast = { news = [] }\n"
        config.write_text(f'socket_mode = "0666"\n{policy}')
        with start_agent(directory, arguments=["--config", str(config)]) as agent:
            found = as_user(STRANGER, lambda: asyncio.run(replies(agent.socket)))

    assert found == [error("policy"), OK, error("policy")]


async def test_a_channel_whose_listener_ends_is_told_to_join_again(app, disco, listeners):
    async with connected(app) as client:
        await client.join("ends", key="a")
        await client.sees("ends", {"a": [{}]})
        refusal = Refused("no more").to_json()
        listeners[0].put(Reply(0, calls.listen(["ends"]), Status.ERROR, [], refusal))

        assert await client.read() == ["1", None, "ends", "phx_error", {}]
        await until(lambda: not disco.presence("ends"))
        await client.join("ends")
        disco.broadcast("ends", "again")
        assert await client.message() == ("again", {})


# -- from browsers ---------------------------------------------------------------------------------


async def test_on_push_gets_the_present_key_and_its_message_reaches_the_pusher_too(app):
    async with connected(app) as client, connected(app) as other:
        await other.join("push")
        await client.join("push", key=7)
        for update in ({"key": "b"}, {}, {}):
            assert await client.ask("push", "say", {"n": 1}) == OK
            assert await client.ask("push", "update", update) == OK
        for each in (client, other):
            while len(each.messages()) < 3:
                await each.read()

    told = {"path": "/any/path", "topic": "push", "n": 1}
    expected = [("say", {**told, "key": key}) for key in ("7", "b", None)]
    assert client.messages() == other.messages() == expected


@pytest.mark.parametrize("path", ["discoagent/manual/broadcast.md", "examples/room/app.py"])
async def test_the_on_push_of_an_example_refuses_a_tab_that_only_watches(app, path):
    source = (ROOT / path).read_text(encoding="utf-8")
    names = {"Any": Any, "TEXT_CHARACTERS_MAX": 100}  # what the functions use of their modules
    exec(re.search(r"(?ms)^async def on_push.*?(?=^[\w`])", source)[0], names)
    example = chat(on_push=names["on_push"])
    async with connected(example) as watcher, connected(example) as member:
        await watcher.join(path)
        await member.join(path, key="alice")

        assert await watcher.ask(path, "new_msg", {"text": "first"}) == error("unauthorized")
        assert await member.ask(path, "new_msg", {"text": "second"}) == OK
        assert await watcher.message() == ("new_msg", {"name": "alice", "text": "second"})


@pytest.mark.parametrize(
    ("path", "application"),
    [
        ("discoagent/manual/presence.md", "shop"),
        ("discoagent/manual/broadcast.md", "shop"),
        ("examples/room/static/room.js", "room-demo"),
    ],
)
def test_the_topics_of_an_example_begin_with_its_name(path, application):
    """Otherwise applications that copy it would get each other's messages."""
    source = (ROOT / path).read_text(encoding="utf-8")
    topics = re.findall(r'(?:channel\(|= join\(|topic == |topic.startswith\()"(.*?)"', source)
    topics += re.findall(r"a topic such as `(.*?)`", source)

    assert {it.partition(":")[0] for it in topics} == {application}


async def test_the_pushes_of_a_channel_are_broadcast_in_their_order(app):
    async with connected(app) as client:
        await client.join("ordered")
        for number in range(50):
            await client.send("ordered", "say", {"n": number, "sleep": 0.02 * (number % 25 == 0)})

        assert [(await client.message())[1]["n"] for _ in range(50)] == list(range(50))


@pytest.mark.parametrize(
    ("payload", "reason"),
    [
        ({"verdict": True}, None),
        ({"verdict": None}, "unauthorized"),
        ({"verdict": False}, "unauthorized"),
        ({"verdict": "ab"}, "internal error"),
        ({"verdict": {"a": 1, "b": 2}}, "internal error"),
        ({"fail": "plain"}, "internal error"),
        ({"fail": "ours"}, "internal error"),
        ({"fail": "cancelled"}, "internal error"),
        ({"verdict": ["missed", {}]}, "event: "),
        ({"verdict": ["presence_diff", {}]}, "event: "),
        ({"verdict": [5, {}]}, "event: "),
        ({"verdict": ["say", [1]]}, "payload: "),
        ({"text": "x" * 17_000}, "payload: "),
        ({"text": "\ud800"}, "payload: "),
        ({"number": 10**30}, "payload: "),
    ],
    ids=lambda it: ascii(it)[:40],
)
async def test_other_verdicts_broadcast_nothing(app, caplog, payload, reason):
    async with connected(app) as client:
        await client.join("verdicts")
        reply = await client.ask("verdicts", "say", payload)
        await client.send("verdicts", "next")

        assert (await client.message())[0] == "next"
    assert len(client.messages()) == 1
    assert reply == OK if reason is None else reply["response"]["reason"].startswith(reason)
    assert SECRET not in str(client.frames)
    assert (SECRET in caplog.text) == ("fail" in payload)


async def test_an_on_push_that_hangs_is_an_error(app, monkeypatch, caplog):
    async with connected(app) as client:
        await client.join("hangs")
        monkeypatch.setattr(phoenix, "AUTHORIZE_SECONDS_MAX", 0.01)

        assert await client.ask("hangs", "say", {"sleep": 1_000}) == error("internal error")
    assert "on_push must return within" in caplog.text


async def test_only_a_joined_channel_may_push(app):
    async with connected(app) as client:
        assert await client.ask("closed", "phx_join", {"verdict": None}) != OK
        assert await client.ask("closed", "say") == error("topic: 'closed' is not joined")


async def test_a_broadcast_whose_agent_went_away_is_not_repeated(app, monkeypatch):
    calls = []

    async def gone(*arguments):
        calls.append(arguments)
        raise AgentUnavailable("it has ended")

    monkeypatch.setattr(AsyncDisco, "broadcast", gone)
    async with connected(app) as client:
        await client.join("once")
        assert await client.ask("once", "say") == error("unavailable")

    assert len(calls) == 1


async def test_a_join_without_an_agent_gives_up(tmp_path, monkeypatch, listeners):
    monkeypatch.setattr(hub, "AGENT_WAIT_SECONDS", 0.05)
    async with (
        AsyncDisco(str(tmp_path / "none"), require=False) as disco,
        connected(chat(disco=disco)) as client,
    ):
        assert await client.ask("room", "phx_join") == error("unavailable")
        (listener,) = listeners
        assert not listener.multiplexer._waiting
        assert listener.multiplexer._task is None


@pytest.mark.parametrize("option", ["broadcasts", "on_push"])
def test_invalid_options_are_refused(option):
    with pytest.raises(InvalidRequest, match=f"^{option}: "):
        chat(**{option: "false"})
