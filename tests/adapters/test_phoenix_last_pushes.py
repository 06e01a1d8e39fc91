"""The pushes that a client sends just before it closes its socket or loses the connection."""

import asyncio
import logging
from types import SimpleNamespace

import pytest

from discoagent.adapters.phoenix import PresenceApp, disconnect
from discoagent.doors.http import presence
from discoagent.phoenix import session
from discoagent.phoenix.last_pushes import UNREAD_FRAME_SECONDS
from discoagent.phoenix.shared import SharedStream
from tests.adapters.presence_app import agent, app, authorize, disco, on_connect  # noqa: F401
from tests.loop_time import VirtualLoop
from tests.phoenix.sockets import connected
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures

HANG = {"hang": 1}


class Calls:
    """The callbacks of an application, with the names of the calls that reached each stage."""

    def __init__(self):
        self.begun, self.finished, self.cancelled = [], [], []
        self.cleaned_up, self.keys = [], []
        self.release = asyncio.Event()

    def app(self, **options):
        return PresenceApp(self.authorize, on_push=self.on_push, **options)

    async def authorize(self, scope, topic, payload):
        if "key" in payload:
            await self._call(payload["key"], payload)
            return payload["key"], {}
        return True

    async def on_push(self, scope, topic, key, event, payload):
        self.keys.append(key)
        await self._call(event, payload)
        return (event, {}) if "broadcast" in payload else True

    async def _call(self, name, payload):
        self.begun.append(name)
        try:
            await asyncio.sleep(payload.get("seconds", 0))
            if "hang" in payload:
                await self.release.wait()
        except asyncio.CancelledError:
            self.cancelled.append(name)
            await asyncio.sleep(payload.get("cleanup", 0))
            self.cleaned_up.append(name)
            raise
        self.finished.append(name)


@pytest.fixture
def calls():
    return Calls()


def warnings(caplog):
    return [it.getMessage() for it in caplog.records if it.levelno >= logging.WARNING]


# ---- with an agent, and a wait that never expires


@pytest.fixture
def patient(app, monkeypatch):
    for name in ("LAST_PUSHES_SECONDS", "UNREAD_FRAME_SECONDS", "STUCK_SECONDS"):
        monkeypatch.setattr(session, name, 10 * DEADLINE)


@pytest.mark.parametrize("sends_fail", [False, True])
async def test_the_last_pushes_are_broadcast(patient, calls, disco, caplog, sends_fail):
    events = [f"say{it}" for it in range(20)]
    with disco.listen("last") as listener:
        async with connected(calls.app(broadcasts=True)) as client:
            await client.join("last")
            if sends_fail:
                client.fail_sends()
            await client.send("phoenix", "heartbeat")
            for event in events:
                await client.send("last", event, {"broadcast": 1})
        assert calls.finished == events
        assert [listener.poll(DEADLINE).event for _ in events] == events
    assert warnings(caplog) == []


async def test_more_last_pushes_than_may_be_open_are_answered(patient, calls, monkeypatch):
    monkeypatch.setattr(session, "OPEN_REQUESTS_MAX", 2)
    async with connected(calls.app()) as client:
        await client.join("many")
        client.fail_sends()
        for _ in range(2):
            await client.send("many", "update", HANG | {"key": "update"})
        await client.send("phoenix", "heartbeat")
        for _ in range(10):
            await client.send("many", "say")
    assert calls.finished == ["say"] * 10


@pytest.mark.parametrize("sends_fail", [False, True])
async def test_during_the_wait_the_client_stays_listed_but_joins_nothing(
    patient, calls, disco, sends_fail
):
    async with connected(calls.app()) as client:
        await client.join("stays", key="alice")
        await client.send("stays", "say", HANG)
        await client.send("joins", "phx_join", HANG | {"key": "deciding"})
        await until(lambda: {"say", "deciding"} <= set(calls.begun))
        if sends_fail:
            client.fail_sends()
            await client.send("phoenix", "heartbeat")
        else:
            client.report_end()
        await until(lambda: calls.cancelled == ["deciding"])
        await client.send("joins later", "phx_join", {"key": "unread"})
        await client.send("stays", "update", {"key": "renamed"})

        assert list(disco.presence("stays")) == ["alice"]
        calls.release.set()

    assert (calls.finished, len(calls.begun)) == (["alice", "say"], 3)
    await until(lambda: not disco.topics("stays", "joins", "joins later"))


async def test_a_push_does_not_wait_behind_an_update(patient, calls):
    async with connected(calls.app()) as client:
        await client.join("updated", key="alice")
        await client.send("updated", "update", HANG | {"key": "running"})
        await until(lambda: "running" in calls.begun)
        await client.send("updated", "first")
        await client.send("updated", "update", HANG | {"key": "queued"})
        await client.send("updated", "second")
    assert calls.begun == ["alice", "running", "first", "second"]
    assert (calls.finished, calls.keys) == (["alice", "first", "second"], ["alice"] * 2)


@pytest.mark.parametrize(
    ("event", "join_ref", "answered"),
    [
        ("phx_join", None, ["before"]),
        ("phx_leave", None, ["before"]),
        ("phx_leave", "of an earlier join", ["before", "behind"]),
    ],
)
async def test_a_push_behind_the_end_of_its_channel_is_dropped(
    patient, calls, event, join_ref, answered
):
    async with connected(calls.app()) as client:
        await client.join("ended")
        await client.send("ended", "before", HANG)
        await client.send("ended", event, join_ref=join_ref)
        await client.send("ended", "behind", join_ref="1")
        await client.send("marker", "phx_join", HANG | {"key": "marker"})
        await until(lambda: "marker" in calls.begun)
        client.report_end()
        await until(lambda: calls.cancelled)
        calls.release.set()
    assert calls.finished == answered


@pytest.mark.parametrize("is_gone", [False, True])
@pytest.mark.parametrize("cause", ["logout", "cancellation"])
async def test_the_server_ends_a_push_at_once(patient, calls, disco, cause, is_gone):
    user = f"{cause} {is_gone}"
    async with connected(calls.app(on_connect=on_connect), user=user) as client:
        await client.join("ends")
        await client.send("ends", "say", HANG | {"cleanup": 10 * DEADLINE})
        await client.send("marker", "phx_join", HANG | {"key": "marker"})
        await until(lambda: len(calls.begun) == 2)
        if is_gone:
            client.report_end()
            await until(lambda: calls.cancelled)
        if cause == "logout":
            disconnect(disco, user)
        else:
            client.handler.cancel()
        await asyncio.wait([client.handler])
    await until(lambda: "say" in calls.cancelled)


async def test_the_messages_for_a_client_that_is_gone_cause_no_warning(
    patient, calls, disco, caplog, monkeypatch
):
    app = calls.app(broadcasts=True)
    async with connected(app) as gone, connected(app) as reading:
        for client in (gone, reading):
            await client.join("busy")
        await gone.send("busy", "say", HANG)
        await gone.send("marker", "phx_join", HANG | {"key": "marker"})
        await until(lambda: len(calls.begun) == 2)
        gone.report_end()
        await until(lambda: calls.cancelled)
        monkeypatch.setattr("discoagent.phoenix.outbox.UNSENT_MESSAGE_BYTES_MAX", 1)
        for _ in range(3):
            disco.broadcast("busy", "news")
            await reading.message()
        calls.release.set()
    assert warnings(caplog) == []


# ---- in virtual time, where no agent can answer


@pytest.fixture
def lifetime(monkeypatch):
    """Return a function that plays a story, and returns how long the socket lives after it."""

    async def current(stream):
        pass

    monkeypatch.setattr(SharedStream, "open", lambda _: None)
    monkeypatch.setattr(SharedStream, "current", current)

    async def play(app, story):
        loop = asyncio.get_running_loop()
        async with connected(app) as client:
            for topic in ("room", "other"):
                await client.join(topic)
            await story(client)
            began = loop.time()
            await client.handler
            seconds = loop.time() - began
        await asyncio.sleep(10)  # for the cleanup of cancelled calls
        return pytest.approx(seconds, abs=1e-6)

    def run(app, story):
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            return runner.run(play(app, story))

    return run


async def fail_a_send(client):
    client.fail_sends()
    await client.send("phoenix", "heartbeat")


def test_the_socket_ends_with_its_last_push(lifetime, calls, caplog):
    async def story(client):
        for topic in ("room", "room", "other"):
            await client.send(topic, "say", {"seconds": 0.3})
        await client.send("room", "update", HANG | {"key": "update"})
        client.report_end()

    assert lifetime(calls.app(), story) == 0.6
    assert (calls.finished, warnings(caplog)) == (["say"] * 3, [])


@pytest.mark.parametrize("reported_after", [None, 0, 0.7])
def test_the_pushes_get_one_second_in_all(lifetime, calls, caplog, reported_after):
    async def story(client):
        await fail_a_send(client)
        for _ in range(5):
            await client.send("room", "say", {"seconds": 0.4})
        if reported_after is not None:
            asyncio.get_running_loop().call_later(reported_after, client.report_end)

    assert lifetime(calls.app(), story) == 1
    assert (calls.finished, calls.cancelled) == (["say"] * 2, ["say"])
    (line,) = warnings(caplog)
    assert line == (
        "cancelled the pushes of a closed socket: 3 had no reply after 1 s; "
        "make `on_push` faster, or let the client wait for the reply before it closes"
    )


@pytest.mark.parametrize("sends_fail", [False, True])
@pytest.mark.parametrize(
    "requests",
    [
        [],
        [("new", "phx_join")],
        [("new", "phx_join"), ("new", "say")],
        [("room", "phx_join"), ("room", "say")],
        [("room", "update")],
        [("room", "update"), ("room", "phx_leave"), ("room", "say")],
    ],
    ids=str,
)
def test_without_such_a_push_the_socket_ends_at_once(lifetime, calls, requests, sends_fail):
    async def story(client):
        for request in requests:
            await client.send(*request, HANG | {"key": "alice"})
        await asyncio.sleep(0.1)
        if sends_fail:
            await fail_a_send(client)
            for _ in range(20):
                await client.send("phoenix", "heartbeat")
        client.report_end()

    assert lifetime(calls.app(), story) == 0
    assert calls.cancelled == calls.begun == ["alice"] * bool(requests)


def test_a_track_at_the_door_causes_no_wait(lifetime, calls, monkeypatch):
    registrar = SimpleNamespace(requester=lambda _: None, check_listener=lambda _: None)

    async def reach_agent():
        await calls.authorize(None, None, HANG | {"key": "track"})

    policy = presence._Server(registrar, None, reach_agent)
    monkeypatch.setattr("discoagent.adapters.phoenix._Browser", lambda *_, **__: policy)

    async def story(client):
        await client.send("room", "track", {"id": "1", "key": "alice"})
        await asyncio.sleep(0.1)
        client.report_end()

    assert lifetime(calls.app(), story) == 0
    assert calls.cancelled == ["track"]


def test_a_failed_send_ends_the_socket_though_the_server_reports_nothing(lifetime, calls):
    assert lifetime(calls.app(), fail_a_send) == UNREAD_FRAME_SECONDS


def test_a_failed_send_drops_no_frame_of_a_server_whose_receive_pauses(lifetime, calls):
    async def pausing(scope, receive, send):
        async def receive_later():
            await asyncio.sleep(0.02)
            return await receive()

        await calls.app()(scope, receive_later, send)

    async def story(client):
        for _ in range(10):
            await fail_a_send(client)
        await client.send("room", "say")
        client.report_end()

    lifetime(pausing, story)
    assert calls.finished == ["say"]


@pytest.mark.parametrize("sends_fail", [False, True])
@pytest.mark.parametrize("cause", ["shutdown", "malformed frame"])
def test_a_close_by_the_server_waits_for_no_push(lifetime, calls, cause, sends_fail):
    async def story(client):
        await client.send("room", "say", HANG)
        await asyncio.sleep(0.1)
        if sends_fail:
            await fail_a_send(client)
            await asyncio.sleep(0.1)
        if cause == "shutdown":
            client.report_end(1012)
        else:
            await client.send_text("?")

    assert lifetime(calls.app(), story) == 0
    assert calls.cancelled == ["say"]


def test_the_cleanup_of_a_cancelled_authorize_is_not_interrupted(lifetime, calls):
    async def story(client):
        await client.send("room", "update", HANG | {"key": "update", "cleanup": 5})
        await client.send("room", "say", {"seconds": 0.2})
        await asyncio.sleep(0.1)
        client.report_end()

    assert lifetime(calls.app(), story) == 0.2
    assert (calls.finished, calls.cleaned_up) == (["say"], ["update"])
