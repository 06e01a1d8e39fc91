"""An application that uses each feature which the client library imports lazily.

Its arguments are a socket, and `blocking` or `asyncio`. It connects at once, and uses the features
after a line on its input.
"""

import asyncio
import inspect
import sys
from contextlib import AsyncExitStack
from importlib import import_module

import discoagent


async def result(value):
    return await value if inspect.isawaitable(value) else value


async def enter(stack, manager):
    if hasattr(manager, "__aenter__"):
        return await stack.enter_async_context(manager)
    return stack.enter_context(manager)


async def first(stream):
    return await anext(stream) if hasattr(stream, "__anext__") else next(stream)


async def ping(disco, _):
    assert (await result(disco.ping()))["node"] == "a"


async def register(disco, _):
    handle = await result(disco.register("held", port=80))
    assert handle.instance.port == 80


async def watch(disco, stack):
    events = await enter(stack, disco.watch("web"))
    assert (await first(events)).instance.service == "web"


async def update(disco, _):
    options = {"check": discoagent.Check.ttl("1h"), "meta": {"zone": "a"}, "display_name": "API"}
    handle = await result(disco.register("api", port=81, **options))
    await result(handle.ttl("pass"))
    await result(handle.ttl("fail", "disk full"))
    changed = await result(handle.update(tag="v2", weight=3))
    assert changed.to_json()["tags"] == ["v2"]
    await result(handle.close())
    assert not await result(disco.list("api", all=True))
    (job,) = await result(disco.register_many([discoagent.client.Spec("job")]))
    assert job.instance.service == "job"


async def query(disco, _):
    (datacenter,) = await result(disco.datacenters())
    assert (await result(disco.resolve("web", key="alice"))).port == 8080
    assert len(await result(disco.list(filter="port == 8080"))) == 1
    assert len(await result(disco.wait("web"))) == 1
    assert len(await result(disco.wait("web", dc=datacenter.name))) == 1
    assert "# TYPE " in await result(disco.metrics())


async def presence(disco, stack):
    handle = await result(disco.track("room", "alice", {"away": False}))
    await result(handle.update({"away": True}))
    assert list(await result(disco.presence("room"))) == ["alice"]
    assert [it.meta["away"] for it in await result(disco.tracked("room"))] == [True]
    for events in (disco.watch_presence("room"), disco.watch_mixed(["none"], ["room"])):
        assert "alice" in str((await first(await enter(stack, events))).to_json())
    assert (await first(await enter(stack, disco.watch_keys("room")))).key == "alice"


async def broadcast(disco, stack):
    listener = await enter(stack, disco.listen("news"))
    await result(disco.broadcast("news", "said", {"text": "hello"}))
    assert (await first(listener)).payload == {"text": "hello"}


async def main(socket, flavour):
    package = import_module("discoagent.aio" if flavour == "asyncio" else "discoagent.client")
    client = package.AsyncDisco if flavour == "asyncio" else package.Disco
    async with AsyncExitStack() as stack:
        disco = await enter(stack, client(socket, timeout=30))
        await ping(disco, stack)
        await asyncio.to_thread(input, "started\n")
        for feature in (ping, register, watch, update, query, presence, broadcast):
            await feature(disco, stack)
        for module in (discoagent, package):  # their `__getattr__` imports too
            assert all(getattr(module, name) for name in module.__all__)
        await asyncio.to_thread(input, "used\n")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
