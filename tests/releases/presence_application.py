"""Serves a `PresenceApp` with uvicorn on a free port. Its argument is the agent's socket."""

import os
import socket
import sys

import uvicorn

from discoagent.adapters.phoenix import PresenceApp


async def authorize(scope, topic, payload):
    return payload.pop("name"), payload


async def on_push(scope, topic, key, event, payload):
    return event, payload


if __name__ == "__main__":
    os.environ["DISCO_SOCKET"] = sys.argv[1]
    app = PresenceApp(authorize, broadcasts=True, on_push=on_push)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        print("port", listener.getsockname()[1], flush=True)
        uvicorn.Server(uvicorn.Config(app, log_level="warning")).run([listener])
