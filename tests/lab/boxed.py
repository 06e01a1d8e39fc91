"""The first process of a container, which uses the host's agent in each way that applications do.

It prints `ready` when all have worked, and keeps their entries.
VERIFY in the environment makes both gunicorns ask for `verify`.
"""

import asyncio
import json
import os
import socket
import subprocess
import sys
from contextlib import suppress

import socketio
import uvicorn
from chat import application as chat
from websockets.asyncio.client import connect

import discoagent
from discoagent.adapters.channels import ChannelLayer
from discoagent.adapters.phoenix import PresenceApp
from discoagent.adapters.socketio import AsyncManager

RUN = [sys.executable, "-m", "discoagent.cli", "run"]
GUNICORN = [sys.executable, "-m", "gunicorn", "-w", "2", "--log-level", "warning"]
SERVERS = []


def start_programs():
    verify = ["--verify"] if os.environ["VERIFY"] else []
    plain = [*GUNICORN, "-b", "127.0.0.1:8001", "wsgiref.simple_server:demo_app"]
    group = str(os.stat("/run/discoagent").st_gid)
    commands = (
        [*RUN, "run", "--", "sleep", "infinity"],
        [*RUN, "wrapped", "--port", "8001", *verify, "--", *plain],
        [*GUNICORN, "-b", "127.0.0.1:8002", "-u", "nobody", "-g", group, "shop:demo_app"],
    )
    SERVERS.extend(subprocess.Popen(it, stdin=subprocess.DEVNULL) for it in commands)


async def tab(application, path):
    """Serve an application, and return a WebSocket to it."""
    listener = socket.create_server(("127.0.0.1", 0))
    server = uvicorn.Server(uvicorn.Config(application, lifespan="off", log_level="warning"))
    SERVERS.append(asyncio.create_task(server.serve([listener])))
    host = f"127.0.0.1:{listener.getsockname()[1]}"
    return await connect(f"ws://{host}{path}", origin=f"http://{host}", open_timeout=None)


async def hear(websocket, text):
    while text not in await websocket.recv():
        pass


async def authorize(*_):
    return "bob", {}


async def use_channels():
    sender, receiver = ChannelLayer(prefix="box"), ChannelLayer(prefix="box")
    channel = await receiver.new_channel()
    await receiver.group_add("all", channel)
    received = asyncio.gather(receiver.receive(channel), receiver.receive("jobs"))
    await sender.group_send("all", {"type": "news"})
    await sender.send("jobs", {"type": "job"})
    assert await received == [{"type": "news"}, {"type": "job"}]


async def use_socketio():
    server = socketio.AsyncServer(async_mode="asgi", client_manager=AsyncManager(channel="box"))
    async with await tab(socketio.ASGIApp(server), "/socket.io/?EIO=4&transport=websocket") as it:
        await it.send("40")
        await hear(it, "40{")
        outside = AsyncManager(channel="box", write_only=True)
        while True:  # nothing tells when the server has subscribed
            await outside.emit("said", "from outside")
            with suppress(TimeoutError):
                return await asyncio.wait_for(hear(it, "from outside"), 0.2)


async def main():
    await use_channels()
    await use_socketio()
    bob = await tab(PresenceApp(authorize), "/websocket?vsn=2.0.0")
    await bob.send(json.dumps(["1", "1", "room", "phx_join", {}]))
    await hear(bob, "bob")
    carol = await tab(chat, "/socket?name=carol")
    await hear(carol, "members")
    await carol.send('"hello"')
    await hear(carol, "hello")
    print("ready", discoagent.__file__, flush=True)
    while True:
        await bob.send(json.dumps([None, "2", "phoenix", "heartbeat", {}]))
        await asyncio.sleep(10)


if __name__ == "__main__":
    start_programs()
    with discoagent.Disco() as disco:
        disco.register("leased", ttl="10m")
        disco.register("own")
        disco.track("room", "alice")
        asyncio.run(main())
