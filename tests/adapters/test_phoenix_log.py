"""What `PresenceApp` refuses or drops is in the log once, with a remedy. All else is quiet."""

import asyncio
import json
import logging
from contextlib import suppress

import pytest

from discoagent.adapters import phoenix
from discoagent.adapters.phoenix import PresenceApp
from discoagent.aio import AsyncDisco
from discoagent.client import calls
from discoagent.errors import Refused
from discoagent.phoenix import hub, outbox, session, topics
from discoagent.system.troubles import LINES_AT_ONCE
from tests.adapters.presence_app import agent, app, authorize, disco  # noqa: F401
from tests.phoenix.sockets import OK, ClosedError, connected, error
from tests.waiting import DEADLINE, until

# ruff: noqa: F811 - fixtures


@pytest.fixture
def lines(caplog):
    return lambda: [it.getMessage() for it in caplog.records if it.levelno >= logging.WARNING]


async def knock(app, origin):
    with suppress(ClosedError):
        async with connected(app, host="127.0.0.1:8000", origin=origin):
            pytest.fail("it was accepted")


async def test_a_refused_origin_is_named_with_the_host_and_both_remedies(app, lines):
    for _ in range(3):
        await knock(app, "https://shop.example")

    (line,) = lines()
    for part in (
        "Origin 'https://shop.example'",
        "Host '127.0.0.1:8000'",
        "$http_host",
        "origins=",
    ):
        assert part in line


async def test_pages_can_neither_flood_the_log_nor_forge_a_line(app, lines):
    for number in range(100):
        await knock(app, f"https://{number}.example\nerror: {'x' * 5_000}")

    assert len(lines()) == LINES_AT_ONCE
    assert all(it.isprintable() and it.endswith("`origins=`") for it in lines())


async def test_a_request_without_a_websocket(app, lines):
    for _ in range(2):
        await app({"type": "http"}, asyncio.Queue().get, asyncio.Queue().put)

    (line,) = lines()
    assert "pass the headers Upgrade and Connection on" in line


@pytest.mark.parametrize(
    ("frame", "words"),
    [
        (json.dumps({"topic": "a"}), "ref}; use a client for version 1.0.0 or"),
        (b"\0", "must be text; use a client"),
        ("x" * 70_000, "at most 65536 bytes; send smaller"),
    ],
    ids=["version 1", "binary", "large"],
)
async def test_a_socket_that_is_closed_for_a_frame(app, lines, frame, words):
    for _ in range(2):
        async with connected(app) as client:
            await client.send_text(frame)
            await client.close_code()

    (line,) = lines()
    assert words in line


async def test_a_socket_that_does_not_read(app, lines, monkeypatch):
    monkeypatch.setattr(outbox, "SEND_SECONDS_MAX", 0.01)
    async with connected(app, unread=1) as client:
        await client.send("deaf", "phx_join")
        await until(lines)
        await client.close_code()

    assert "the client does not read; " in lines()[0]


@pytest.mark.parametrize("beats", [False, True])
async def test_silence_is_reported_only_if_no_heartbeat_ever_came(agent, lines, beats):
    async with connected(PresenceApp(authorize, idle=0.2)) as client:
        if beats:
            await client.beat()
        assert await client.close_code() == 1001

    assert ["make `idle` longer" in it for it in lines()] == ([] if beats else [True])


@pytest.mark.parametrize(
    ("topic", "payload", "words"),
    [
        ("one", {"key": "a", "meta": {"long": "x" * 5_000}}, "what `authorize` returns"),
        ("two", {}, "a socket may join at most 1"),
    ],
)
async def test_a_refused_join(app, lines, monkeypatch, *, topic, payload, words):
    monkeypatch.setattr(phoenix, "BROWSER_CHANNELS_MAX", 1)
    async with connected(app) as client:
        await client.join("one")
        for _ in range(3):
            assert await client.ask(topic, "phx_join", payload) != OK

    (line,) = lines()
    assert words in line


async def test_joins_without_an_agent(tmp_path, lines, monkeypatch):
    monkeypatch.setenv("DISCO_SOCKET", str(tmp_path / "none"))
    monkeypatch.setattr(hub, "AGENT_WAIT_SECONDS", 0.01)
    app = PresenceApp(authorize)
    for _ in range(3):  # each has a hub of its own
        async with connected(app) as client:
            assert await client.ask("room", "phx_join") == error("unavailable")

    (line,) = [it for it in lines() if "PresenceApp" in it]
    assert "the agent did not answer" in line


async def test_each_bug_of_authorize_has_one_traceback(app, caplog, monkeypatch):
    async with connected(app) as client:
        for payload in [{"fail": "plain"}, {"fail": "ours"}, {"hang": 1}] * 3:
            seconds = 0.01 if "hang" in payload else DEADLINE
            monkeypatch.setattr(phoenix, "AUTHORIZE_SECONDS_MAX", seconds)
            assert await client.ask("bugs", "phx_join", payload) == error("internal error")

    assert [bool(it.exc_info) for it in caplog.records] == [True] * 3
    assert "authorize must return within 0.01 s" in caplog.text


async def test_requests_that_are_stuck(app, lines, monkeypatch):
    monkeypatch.setattr(session, "OPEN_REQUESTS_MAX", 1)
    monkeypatch.setattr(session, "STUCK_SECONDS", 0.01)
    async with connected(app) as client:
        await client.send("slow", "phx_join", {"hang": 1})
        for _ in range(3):
            assert await client.ask("further", "phx_join") != OK

    (line,) = lines()
    assert "have no reply; check that the agent answers" in line


@pytest.mark.parametrize(
    ("fault", "words"), [(Refused("no more"), "'ends': no more"), (KeyError(), "of 'ends' failed")]
)
async def test_a_watch_that_ends(app, disco, lines, monkeypatch, *, fault, words):
    def fail(*_):
        raise fault

    async with connected(app) as client:
        await client.join("ends")
        monkeypatch.setattr(topics.Topic, "apply", fail)
        disco.track("ends", "a")
        assert (await client.read())[3] == "phx_error"

    (line,) = lines()
    assert words in line


async def test_a_meta_that_cannot_be_removed(app, lines, monkeypatch):
    untrack = calls.untrack

    async with connected(app) as client:
        await client.join("stays", key="a")
        with monkeypatch.context() as patch:
            patch.setattr(calls, "untrack", lambda _, name, **__: untrack("", name))
            assert await client.ask("stays", "phx_leave") == OK

    (line,) = lines()
    assert "cannot remove a meta whose channel has ended: topic" in line


async def test_ordinary_events_are_quiet(agent, lines):
    async with AsyncDisco(agent.socket, timeout=DEADLINE) as own:
        app = PresenceApp(authorize, disco=own)
        async with connected(app, host="own.example", origin="https://own.example") as client:
            assert await client.ask("quiet", "phx_join", {"verdict": None}) == error("unauthorized")
            await client.join("quiet", key="a")
            assert await client.ask("quiet", "update", {"key": "b"}) == OK
            await client.sees("quiet", {"b": [{}]})

    assert lines() == []
