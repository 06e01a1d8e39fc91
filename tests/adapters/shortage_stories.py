"""What the adapters do during a shortage. Each function needs a new process."""

import asyncio
import os
import secrets
import threading
from contextlib import suppress

import pytest

from discoagent import Disco, DiscoError
from tests import shortages
from tests.shortages import NO_DESCRIPTOR, NO_THREAD, cause_of, no_threads, short_of
from tests.waiting import DEADLINE, until, wait_until

NAME = secrets.token_hex(4)


def listeners():
    return sum(it.name == "discoagent-listen" for it in threading.enumerate())


def causes(error):
    """Return the texts of an error and of its causes."""
    return "" if error is None else f"{error} {causes(error.__cause__ or error.__context__)}"


# ---- Channels


def layers(socket, count):
    from discoagent.adapters.channels import ChannelLayer

    return [ChannelLayer(prefix=NAME, socket=socket) for _ in range(count)]


async def layer_call(socket, shortage, call, before):
    """The message 1 is sent during the shortage, and 2 afterwards."""
    from tests.adapters.channels.layers import member, numbered, rest

    layer, other = layers(socket, 2)
    theirs, ours = await member(other), None
    await rest(other, "jobs")
    if before == "sent":
        await layer.group_send("empty", numbered(0))
    elif before == "listened":
        ours = await member(layer)

    async def join(_):
        await layer.group_add("named", "jobs")

    async def receive(_):
        waiting = asyncio.ensure_future(layer.receive("mine"))
        await until(lambda: waiting.done() or layer._stations.get()._tracks)
        waiting.cancel()
        with suppress(asyncio.CancelledError):
            await waiting

    work, reached = {
        "group_send": (lambda it: layer.group_send("room", numbered(it)), theirs),
        "send": (lambda it: layer.send(theirs, numbered(it)), theirs),
        "job": (lambda it: layer.send("jobs", numbered(it)), "jobs"),
        "group_add": (lambda _: layer.group_add("other", theirs), None),
        "group_discard": (lambda _: layer.group_discard("other", theirs), None),
        "new_channel": (lambda _: layer.new_channel(), None),
        "join": (join, None),
        "receive": (receive, None),
    }[call]
    sent = [numbered(1), numbered(2)]
    with short_of(shortage):
        try:
            await work(1)
        except (DiscoError, OSError) as error:
            assert cause_of(shortage) in str(error)  # noqa: PT017 - it may also succeed
            assert shortage != "threads" or isinstance(error, RuntimeError)  # noqa: PT017
            del sent[0]
    await work(2)

    if reached is not None:
        assert await rest(other, reached, layer) == sent
    if ours is not None:
        assert await rest(layer, ours) == (sent if call == "group_send" else [])
    channel = await member(layer, "new")
    await other.group_send("new", numbered(3))
    assert await layer.receive(channel) == numbered(3)
    assert listeners() == 2
    with short_of(shortage):
        await layer.flush()
        await layer.close()
    await other.close()


async def layer_calls(socket, shortage):
    for before in ("nothing", "sent", "listened"):
        for call in (
            *("group_send", "send", "job", "group_add", "group_discard"),
            *("new_channel", "join", "receive"),
        ):
            print(call, "after", before, flush=True)
            await layer_call(socket, shortage, call, before)
            await until(lambda: threading.active_count() == 1)


async def worker(socket, shortage):
    """It gets each job, also those for a group that has its name."""
    from tests.adapters.channels.layers import numbered, rest

    reader, sender = layers(socket, 2)
    await reader.group_add("workers", "thumbs")
    await rest(reader, "thumbs", sender)
    await until(lambda: all(it.name != "discoagent-offer" for it in threading.enumerate()))
    with short_of(shortage):
        await sender.send("thumbs", numbered(1))
        assert await reader.receive("thumbs") == numbered(1)
        await sender.group_send("workers", numbered(2))
        assert await reader.receive("thumbs") == numbered(2)
    await sender.send("thumbs", numbered(3))
    assert await reader.receive("thumbs") == numbered(3)


async def handover(socket):
    """A job that came during the shortage moves to a free reader, although no other follows."""
    from discoagent.adapters.channels import station
    from tests.adapters.channels.layers import numbered, rest

    station.SWEEP_SECONDS_MAX = 0.05
    busy, free = layers(socket, 2)
    await rest(busy, "thumbs")
    with no_threads():
        # Only now, because the thread for the last job may start after that was received.
        await until(lambda: all(it.name != "discoagent-offer" for it in threading.enumerate()))
        await busy.send("thumbs", numbered(1))

    assert await free.receive("thumbs") == numbered(1)


# ---- Socket.IO


def sites(socket, kind, count):
    from tests.adapters.socketio.chats import sites

    return [getattr(sites, kind)(socket, NAME) for _ in range(count)]


def first_client(socket, kind, shortage):
    """After a first attempt during the shortage, a client gets the messages of other processes."""
    from discoagent.adapters.socketio import link
    from tests.adapters.socketio.chats.sites import Client

    link.REFUSED_RETRY_SECONDS = 0.05
    here, there = sites(socket, kind, 2)
    with short_of(shortage), suppress(RuntimeError):
        here.run(here.manager._await_listener())
    client = Client(here)
    wait_until(lambda: here.manager._links.get()._failing_since is None)
    there.emit("news")

    assert client.event() == ["news"]
    assert listeners() == (kind == "ThreadSite")


def emit(socket, kind, shortage):
    """All get an event or none. Only without a descriptor it stays local, with a warning."""
    from tests.adapters.socketio.chats.sites import Client

    here, there = sites(socket, kind, 2)
    local, remote = Client(here), Client(there)
    with short_of(shortage):
        if (kind, shortage) == ("LoopSite", "threads"):
            with pytest.raises(RuntimeError, match=NO_THREAD):
                here.emit("first", to=local.sid, callback=print)
            assert not any(key for it in here.manager.callbacks.values() for key in it)
        else:
            here.emit("first")
            assert local.event() == ["first"]
            assert shortage != "threads" or remote.event() == ["first"]
    here.emit("second")

    assert local.event() == remote.event() == ["second"]


# ---- PresenceApp


async def presence(socket, shortage, before):
    from discoagent.adapters.phoenix import PresenceApp
    from tests.phoenix.sockets import OK, connected

    async def authorize(scope, topic, payload):
        return payload["key"], {}

    async def on_push(scope, topic, key, event, payload):
        return event, payload

    os.environ["DISCO_SOCKET"] = socket
    app = PresenceApp(authorize, broadcasts=True, on_push=on_push)
    async with connected(app) as client:
        if before == "joined":
            await client.join("lobby", key="bob")
        with short_of(shortage):
            reply = await client.ask(NAME, "phx_join", {"key": "alice"})
        if reply != OK:
            print("refused")
            with Disco(socket, timeout=DEADLINE) as disco:
                assert disco.presence(NAME) == {}
            assert await client.ask(NAME, "phx_join", {"key": "alice"}) == OK
        assert (await client.read())[3] == "presence_state"
        await client.sees(NAME, {"alice": [{}]})
        with short_of(shortage):
            await client.send(NAME, "say", {"text": "hello"})
            assert await client.message() == ("say", {"text": "hello"})
            assert await client.ask(NAME, "phx_leave") == OK


# ---- HTTP


def http_call(library):
    """Return a coroutine function that calls a URL, and returns the status."""
    if library == "requests":
        import requests

        from discoagent.adapters.requests import Adapter

        client = requests.Session()
        client.mount("http://", Adapter())
    else:
        name, _, flavour = library.partition("-")
        module = __import__(name)
        adapter = __import__(f"discoagent.adapters.{name}", fromlist=["Transport"])
        if flavour:
            client = module.AsyncClient(transport=adapter.AsyncTransport())
        else:
            client = module.Client(transport=adapter.Transport())

    async def get(url):
        response = client.get(url, timeout=DEADLINE, headers={"Connection": "close"})
        return (await response if asyncio.iscoroutine(response) else response).status_code

    return get


async def http(socket, library, service):
    """The first request, and later ones. No instance is ejected, which would be logged."""
    os.environ["DISCO_SOCKET"] = socket
    url = f"http://{service}.service.disco.internal/"
    for shortage in ("0", "1", "threads"):
        get = http_call(library)
        for _ in range(2):
            with short_of(shortage):
                try:
                    assert await get(url) == 200
                except Exception as error:  # noqa: BLE001 - each library has its own
                    assert shortage != "threads"
                    assert NO_DESCRIPTOR in causes(error), causes(error)  # noqa: PT017
            assert await get(url) == 200


if __name__ == "__main__":
    shortages.tell(globals())
