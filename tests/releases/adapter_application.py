"""Imports one adapter, and first uses it after a line on its input.

The arguments are the adapter and the agent's socket. The service `site` must answer HTTP.
"""

import asyncio
import os
import sys
from importlib import import_module


async def use_httpx(adapter, library):
    with library.Client(transport=adapter.Transport()) as client:
        client.get("http://site.service.disco.internal/").raise_for_status()
    async with library.AsyncClient(transport=adapter.AsyncTransport()) as client:
        (await client.get("http://site.service.disco.internal/")).raise_for_status()


async def use_requests(adapter, library):
    with library.Session() as session:
        session.mount("http://", adapter.Adapter())
        session.get("http://site.service.disco.internal/").raise_for_status()


async def use_channels(adapter, _):
    sender, receiver = adapter.ChannelLayer(prefix="app"), adapter.ChannelLayer(prefix="app")
    channel = await receiver.new_channel()
    await receiver.group_add("room", channel)
    await sender.group_send("room", {"type": "said"})
    assert await receiver.receive(channel) == {"type": "said"}


async def use_socketio(adapter, library):
    manager, emitted = adapter.AsyncManager(channel="app"), asyncio.Queue()
    library.AsyncServer(async_mode="asgi", client_manager=manager)
    manager._handle_emit = emitted.put
    await manager._await_listener()  # as its first browser would
    await asyncio.to_thread(adapter.Manager(channel="app", write_only=True).emit, "said", "hello")
    assert (await emitted.get())["event"] == "said"


if __name__ == "__main__":
    name, os.environ["DISCO_SOCKET"] = sys.argv[1:]
    modules = import_module(f"discoagent.adapters.{name}"), import_module(name)
    input("started\n")
    asyncio.run(globals()[f"use_{name.removesuffix('2')}"](*modules))
