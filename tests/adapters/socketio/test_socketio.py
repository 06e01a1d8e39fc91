"""The client managers of Socket.IO, with a real agent and real servers in this process."""

import asyncio
import itertools
import json
import logging
import os
import pickle
import signal
import sys
import threading
import types
from base64 import b64encode
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime
from functools import partial

import pytest
import socketio

from discoagent import Disco
from discoagent.adapters.messaging import sending
from discoagent.adapters.messaging.pieces import MESSAGE_BYTES_MAX
from discoagent.adapters.socketio import AsyncManager, Manager, link
from discoagent.errors import InvalidRequest
from tests.adapters.cancellations import fail_after_a_cancellation
from tests.adapters.socketio.chats.sites import URL, Client, LoopSite, ThreadSite
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import STRANGER, as_user
from tests.processes import Running
from tests.waiting import DEADLINE, wait_until

CHANNELS = (f"shop-{it}" for it in itertools.count())
NOW = datetime(2030, 1, 2, tzinfo=UTC)


@pytest.fixture(scope="module")
def agent():
    with scratch_directory() as directory, start_agent(directory) as agent:
        yield agent


@pytest.fixture(params=[ThreadSite, LoopSite], ids=["threads", "loop"])
def kind(request):
    return request.param


@pytest.fixture
def channel():
    return next(CHANNELS)


@pytest.fixture
def new_site(agent, kind, channel):
    with ExitStack() as stack:

        def make(socket=agent.socket, channel=channel, kind=kind, **options):
            return stack.enter_context(closing(kind(socket, channel, **options)))

        yield make


@pytest.fixture(autouse=True)
def late_answers_count(monkeypatch):
    """A late answer of the agent would be an outage, with a warning."""
    monkeypatch.setattr(sending, "ANSWER_SECONDS", DEADLINE)


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(sending, "PATIENCE", 0.1)
    monkeypatch.setattr(sending, "RETURN_SECONDS", 0.0)


def warnings_of(caplog):
    return [it.getMessage() for it in caplog.records if it.levelno >= logging.WARNING]


def in_child(work):
    """Return the result of a function in the child of a fork."""
    reader, writer = os.pipe()
    if (child := os.fork()) == 0:
        try:
            os.write(writer, json.dumps(work()).encode())
        finally:
            os._exit(0)
    os.close(writer)
    os.waitpid(child, 0)
    with os.fdopen(reader) as pipe:
        return json.loads(pipe.read() or "null")


def test_rooms_and_clients_of_another_process(new_site, caplog):
    here, there = new_site(), new_site()
    local, remote = Client(here), Client(there)
    for sid in (local.sid, remote.sid):
        here.run(here.server.enter_room(sid, 7))
    here.emit("both", ("a", {"b": None}), to=[7, "empty"])
    here.emit("skipped", to=7, skip_sid=remote.sid)
    here.run(here.server.leave_room(remote.sid, 7))
    here.emit("left", to=7)
    here.run(here.server.enter_room(remote.sid, 7))
    here.run(here.server.close_room(7))
    here.emit("closed", to=7)
    here.emit("all")
    here.run(here.server.disconnect(remote.sid))

    both = ["both", "a", {"b": None}]
    assert [local.event() for _ in range(4)] == [both, ["skipped"], ["left"], ["all"]]
    assert [remote.event(), remote.event(), remote.packet()] == [both, ["all"], "41"]
    assert warnings_of(caplog) == []


def test_only_the_asking_process_gets_an_ack_though_it_has_no_client(new_site, caplog):
    asker, there, third = new_site(), new_site(), new_site()
    client, bystander, answer = Client(there), Client(third), Future()
    asker.emit("ask", to=client.sid, callback=lambda *it: answer.set_result(it))
    assert client.packet() == '421["ask"]'
    client.send('461-1["a",{"_placeholder":true,"num":0}]', "b" + b64encode(b"\xff\0").decode())

    assert answer.result(DEADLINE) == ("a", b"\xff\0")
    there.emit("end")
    assert bystander.event() == ["end"]
    assert warnings_of(caplog) == []


def test_an_ack_of_a_local_client_comes_once(new_site):
    site, answers = new_site(), []
    client = Client(site)
    site.emit("ask", to=client.sid, callback=answers.append)
    client.send(client.packet().replace("42", "43").replace("ask", "yes"))
    new_site().emit("end")

    assert (client.event(), answers) == (["end"], ["yes"])


def test_a_failing_callback_is_logged_and_the_listener_goes_on(new_site, caplog):
    asker, there = new_site(), new_site()
    local, remote = Client(asker), Client(there)
    asker.emit("ask", to=remote.sid, callback=lambda: 1 / 0)
    assert remote.packet() == '421["ask"]'
    remote.send("431[]")
    there.emit("end")

    assert local.event() == ["end"]
    assert [it.exc_info[0] for it in caplog.records if it.exc_info] == [ZeroDivisionError]


def test_no_client_is_answered_before_the_listener_is_in_place(agent, new_site):
    site, arrived = new_site(), threading.Semaphore(0)
    generate_id = site.server.eio.generate_id
    site.server.eio.generate_id = lambda: (arrived.release(), generate_id())[1]
    with ThreadPoolExecutor(2) as threads:
        agent.signal(signal.SIGSTOP)
        try:
            answers = [threads.submit(site.request, "GET", URL) for _ in range(2)]
            assert all(arrived.acquire(timeout=DEADLINE) for _ in answers)
            with pytest.raises(TimeoutError):
                answers[1].result(0.1)
            assert not answers[0].done()
        finally:
            agent.signal(signal.SIGCONT)
        assert all("sid" in it.result(DEADLINE) for it in answers)


def test_a_hanging_agent_stops_neither_the_loop_nor_local_clients(agent, new_site):
    site = new_site(kind=LoopSite)
    local, remote = Client(site), Client(new_site())
    agent.signal(signal.SIGSTOP)
    try:
        emit = asyncio.run_coroutine_threadsafe(site.server.emit("slow"), site.loop)
        assert local.event() == ["slow"]
        Client(site)
        assert not emit.done()
    finally:
        agent.signal(signal.SIGCONT)
    emit.result(DEADLINE)
    assert remote.event() == ["slow"]


@pytest.mark.usefixtures("impatient")
def test_an_agent_that_is_absent_at_the_start(new_site, caplog):
    caplog.set_level(logging.INFO, "discoagent.client")
    with scratch_directory() as directory:
        site = new_site(socket=directory / "a.sock")
        client = Client(site)
        site.emit("local")
        assert client.event() == ["local"]
        listening, emitting = warnings_of(caplog)
        assert "cannot listen on socketio:shop-" in listening
        assert "may not have reached other processes" in emitting

        with start_agent(directory) as agent:
            wait_until(lambda: "listening on socketio:shop-" in caplog.text)
            new_site(socket=agent.socket).emit("remote")
            assert client.event() == ["remote"]


@pytest.mark.root
def test_a_policy_that_refuses_until_a_reload(kind, caplog, monkeypatch):
    monkeypatch.setattr(link, "REFUSED_RETRY_SECONDS", 0.1)
    caplog.set_level(logging.DEBUG, "discoagent.client")

    def serve():
        with closing(kind(agent.socket, "shop")) as site:
            client = Client(site)
            site.emit("local")
            events = [client.event()]
            threading.Event().wait(0.3)  # the attempts in this time are counted
            refusals = caplog.text.count("cannot listen")
            with Disco(agent.socket, timeout=DEADLINE) as disco:
                disco.broadcast("served", "e")
            wait_until(lambda: "listening on socketio:shop now" in caplog.text)
            with closing(kind(agent.socket, "shop")) as other:
                other.emit("remote")
            return [*events, client.event()], warnings_of(caplog), refusals

    def allow():
        assert served.poll(DEADLINE) is not None
        config.write_text('socket_mode = "0666"')
        root.reload()

    with scratch_directory() as directory:
        config, reserved = directory / "agent.toml", '{ "socketio:shop" = [] }'
        config.write_text(
            f'socket_mode = "0666"\n[policy]\nbroadcast = {reserved}\nlisten = {reserved}'
        )
        with (
            start_agent(directory, arguments=["--config", str(config)]) as agent,
            closing(kind(agent.socket, "warm")) as warm,
            Disco(agent.socket, timeout=DEADLINE) as root,
            root.listen("served") as served,
            ThreadPoolExecutor(1) as threads,
        ):
            Client(warm)  # the other user may be unable to read the modules that this loads
            allowed = threads.submit(allow)
            events, (listening, emitting), refusals = as_user(STRANGER, serve)
            allowed.result()

    assert events == [["local"], ["remote"]]
    assert "may not listen on socketio:shop" in listening
    assert "may not broadcast on socketio:shop" in emitting
    assert 1 <= refusals < 50


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_the_child_of_a_fork_is_another_host(new_site):
    site = new_site(kind=ThreadSite)
    client = Client(site)
    site.emit("before")
    assert client.event() == ["before"]

    def serve():
        own = Client(site)
        site.emit("child")
        return own.event(), own.event()

    def answer():
        assert client.event() == ["child"]
        site.emit("parent")

    with ThreadPoolExecutor(1) as threads:
        answered = threads.submit(answer)
        assert in_child(serve) == [["child"], ["parent"]]
        answered.result()


def test_the_next_loop_gets_a_listener(new_site):
    site = new_site(kind=LoopSite)
    Client(site)
    site.end_loop()
    site.start_loop()
    client = Client(site)
    new_site().emit("again")

    assert client.event() == ["again"]


def test_the_listener_goes_on_after_a_handled_cancellation_in_a_callback(new_site, caplog):
    asker, there = new_site(kind=LoopSite), new_site()
    local, remote = Client(asker), Client(there)
    asker.emit("ask", to=remote.sid, callback=fail_after_a_cancellation)
    assert remote.packet() == '421["ask"]'
    remote.send("431[]")
    there.emit("end")

    assert local.event() == ["end"]
    assert "no such user" in caplog.text


def test_a_disconnect_handler_that_handles_a_cancellation_does_not_end_the_listener(new_site):
    """It leaves its task marked as cancelled."""
    here, there, handled = new_site(kind=LoopSite), new_site(), []
    leaving, staying = Client(here), Client(here)

    @here.server.event
    async def disconnect(sid, reason):
        handled.append(sid)
        asyncio.current_task().cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.Future()

    there.run(there.server.disconnect(leaving.sid))
    there.emit("end")

    assert (staying.event(), handled) == (["end"], [leaving.sid])


def test_a_loop_ends_while_a_callback_waits(new_site, monkeypatch):
    monkeypatch.setattr(link, "SWEEP_SECONDS", 3_600)  # the end of a poll would end the task too
    site, client, called = new_site(kind=LoopSite), Client(new_site()), threading.Event()

    async def wait():
        called.set()
        await asyncio.Future()

    site.emit("ask", to=client.sid, callback=wait)
    assert client.packet() == '421["ask"]'
    client.send("431[]")
    assert called.wait(DEADLINE)
    site.end_loop()
    site.start_loop()


@pytest.mark.parametrize(
    "dumps",
    [
        partial(json.dumps, default=datetime.isoformat),
        lambda it: json.dumps(it, default=datetime.isoformat).encode(),
    ],
    ids=["text", "bytes and no options"],
)
def test_emitters_without_a_server_and_with_their_own_json(agent, new_site, channel, dumps):
    client = Client(new_site())
    dates = types.SimpleNamespace(dumps=dumps)
    options = {"channel": channel, "socket": agent.socket, "write_only": True, "json": dates}
    with closing(Manager(**options)) as blocking, closing(AsyncManager(**options)) as awaited:
        blocking.emit("at", NOW)
        for number in range(2):
            asyncio.run(awaited.emit("loop", number))

    assert [client.event() for _ in range(3)] == [["at", NOW.isoformat()], ["loop", 0], ["loop", 1]]


@pytest.mark.doors
def test_an_emitter_of_flask_without_an_application(agent, new_site, channel):
    flask_socketio = pytest.importorskip("flask_socketio")
    client = Client(new_site())
    with closing(Manager(channel=channel, socket=agent.socket)) as manager:
        options = {"client_manager": manager, "async_mode": "threading"}
        flask_socketio.SocketIO(message_queue=None, **options).emit("e", 1)

    assert client.event() == ["e", 1]


def test_a_write_only_server_does_not_listen(new_site):
    deaf, other = new_site(write_only=True), new_site()
    clients = Client(deaf), Client(other), Client(new_site())
    other.emit("first")
    assert clients[2].event() == ["first"]
    deaf.emit("second")

    assert clients[0].event() == ["second"]
    assert [clients[1].event(), clients[1].event()] == [["first"], ["second"]]


@pytest.mark.parametrize(
    ("make", "error"),
    [(lambda: NOW, TypeError), (lambda: "x" * MESSAGE_BYTES_MAX, ValueError)],
    ids=["a datetime", "too large"],
)
def test_what_cannot_be_sent_reaches_nobody(new_site, make, error):
    site = new_site()
    clients = Client(site), Client(new_site())
    with pytest.raises(error):
        site.emit("bad", make())
    with pytest.raises(error):
        site.emit("bad", make(), to=clients[1].sid, callback=print)
    site.emit("good")

    assert [it.event() for it in clients] == [["good"], ["good"]]
    assert print not in site.manager.callbacks[clients[1].sid].values()


def test_malformed_messages_are_skipped(agent, new_site, channel, caplog):
    caplog.set_level(logging.DEBUG, "discoagent.client")
    client = Client(site := new_site())
    good = {"method": "emit", "host_id": "h", "namespace": "/", "event": "e", "data": ["secret"]}
    ack = {"method": "callback", "host_id": site.manager.host_id, "sid": client.sid, "args": []}
    changes = [
        *({"method": it} for it in ("secret", ["emit"], "enter_room", "close_room", "disconnect")),
        *({it: {"secret": 1}} for it in ("host_id", "namespace", "event", "data", "room")),
        *({"room": it} for it in ([], [[]])),
        *({"callback": it} for it in (1, [1])),
        *({**ack, "id": it} for it in (0, [], None)),
        *({"binary": True, "data": it} for it in ([], [[], "?"], [[], 1], [1])),
    ]
    values = [None, 1, "method", ["method"], {}, *({**good, **it} for it in changes)]
    bad = [b"", b"\xff", b"[" * 10_000, pickle.dumps(good), repr(good).encode()]
    bad += [json.dumps(it).encode() for it in values]
    with closing(sending.Sender(agent.socket)) as sender:
        for data in [*bad, json.dumps({**good, "data": ["good"]}).encode()]:
            sender.send(f"socketio:{channel}", data)

    assert client.event() == ["e", "good"]
    assert caplog.text.count("skipped a malformed message") == len(bad)
    assert len(warnings_of(caplog)) == 1
    assert "secret" not in caplog.text


def test_a_placeholder_without_its_attachment_stops_no_later_message(agent, new_site, channel):
    """Whether it is skipped or becomes empty bytes depends on the version of python-socketio."""
    site = new_site()
    addressed, bystander = Client(site), Client(site)
    good = {"method": "emit", "host_id": "h", "namespace": "/", "event": "e", "data": ["good"]}
    placeholder = {"_placeholder": True, "num": 1}
    bad = {**good, "room": addressed.sid, "binary": True, "data": [[placeholder]]}
    with closing(sending.Sender(agent.socket)) as sender:
        for message in (bad, good):
            sender.send(f"socketio:{channel}", json.dumps(message).encode())

    assert bystander.event() == ["e", "good"]
    packets = list(iter(addressed.packet, '42["e","good"]'))
    assert packets in ([], ['451-["e",{"_placeholder":true,"num":0}]', "b"])


@pytest.mark.parametrize("manager", [Manager, AsyncManager])
def test_bad_arguments(manager):
    for call in (manager, partial(manager, "shop"), partial(manager, channel="shop", url="redis:")):
        with pytest.raises(TypeError):
            call()
    with pytest.raises(InvalidRequest) as raised:
        manager(channel="shop:*")
    assert raised.value.field == "channel"


def test_the_wrong_manager_for_a_server():
    with pytest.raises(TypeError, match="needs AsyncManager"):
        socketio.AsyncServer(async_mode="asgi", client_manager=Manager(channel="shop"))
    with pytest.raises(TypeError, match="needs Manager"):
        socketio.Server(async_mode="threading", client_manager=AsyncManager(channel="shop"))


def test_eventlet_is_refused(monkeypatch):
    """The server selects eventlet if it can import this driver, which needs that library."""
    from engineio.async_drivers import threading as driver

    monkeypatch.setitem(sys.modules, "engineio.async_drivers.eventlet", driver)
    with pytest.raises(RuntimeError, match=r"eventlet.*async_mode.*remove.*monkey_patch"):
        socketio.Server(client_manager=Manager(channel="shop"))


def test_an_old_python_socketio_is_refused_before_its_import(tmp_path):
    for name in ("socketio", "python_socketio-5.13.0.dist-info"):
        (tmp_path / name).mkdir()
    (tmp_path / "socketio" / "__init__.py").touch()
    argv = [sys.executable, "-c", "import discoagent.adapters.socketio"]
    with Running(argv, {"PYTHONPATH": str(tmp_path)}) as program:
        program.expect_traceback()
        program.line("ImportError: python-socketio 5.13.0 is too old, .* or later is needed")
