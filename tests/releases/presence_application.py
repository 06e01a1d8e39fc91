"""Serves a `PresenceApp` with uvicorn on a free port. Its first argument is the agent's socket.

With `late` it first uses the client alone, and imports the adapter after a line on its input.
"""

import asyncio
import os
import socket
import sys

import uvicorn

from discoagent.aio import AsyncDisco


async def authorize(scope, topic, payload):
    return payload.pop("name"), payload


async def on_push(scope, topic, key, event, payload):
    return event, payload


async def use_client():
    async with AsyncDisco() as disco, disco.watch_presence("a"), disco.listen("a"):
        await disco.track("a", "b")


if __name__ == "__main__":
    os.environ["DISCO_SOCKET"] = sys.argv[1]
    if "late" in sys.argv[2:]:
        asyncio.run(use_client())
        input("client used\n")
    from discoagent.adapters.phoenix import PresenceApp

    app = PresenceApp(authorize, broadcasts=True, on_push=on_push)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        print("port", listener.getsockname()[1], flush=True)
        uvicorn.Server(uvicorn.Config(app, log_level="warning")).run([listener])
