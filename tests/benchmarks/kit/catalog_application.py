"""An application for `interfaces`, on the library of any release. The argument is the socket.

Each line on stdin is `KIND NAME`, for one of `calls`, and is answered by `done` after that call.
"""

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import httpx
import requests

from discoagent import Disco
from discoagent.adapters.channels import ChannelLayer
from discoagent.adapters.httpx import Transport
from discoagent.adapters.requests import Adapter
from discoagent.adapters.socketio import AsyncManager
from discoagent.aio import AsyncDisco

EMPTY = "http://empty.service.disco.internal/"


def calls(disco: Any) -> dict[str, Callable[[], Any]]:
    """Return what both clients do, by name."""
    return {
        "list": lambda: disco.list("s1"),
        "get": lambda: disco.get("s1/i2"),
        "resolve": lambda: disco.resolve("s1"),
        "wait": lambda: disco.wait("s1"),
        "why_instance": lambda: disco.why_instance("s1/i2"),
        "presence": lambda: disco.presence("room:1"),
        "status": disco.status,
        "broadcast": lambda: disco.broadcast("room:1", "line", {}),
        "list-all": disco.list,
        "services": disco.services,
        "members": disco.members,
    }


def adapters(socket: str, run: Callable[[Any], Any]) -> dict[str, Callable[[], Any]]:
    """Return a call through each adapter, by name."""
    by_httpx, by_requests = httpx.Client(transport=Transport(Disco(socket))), requests.Session()
    by_requests.trust_env = False
    by_requests.mount("http://", Adapter(Disco(socket)))
    layer = ChannelLayer(prefix="bench", socket=socket)
    manager = AsyncManager(channel="bench", write_only=True, socket=socket)

    def fail(get: Callable[[str], object]) -> None:
        with suppress(httpx.ConnectError, requests.ConnectionError):
            get(EMPTY)

    async def to_a_group() -> None:
        channel = await layer.new_channel()
        await layer.group_add("group", channel)
        await layer.group_send("group", {"type": "line"})
        await layer.receive(channel)
        await layer.group_discard("group", channel)

    return {
        "httpx": lambda: fail(by_httpx.get),
        "requests": lambda: fail(by_requests.get),
        "channels": lambda: run(to_a_group()),
        "socketio": lambda: run(manager.emit("line", {}, room="room")),
    }


def main(socket: str) -> None:
    """Obey until stdin is closed."""
    with asyncio.Runner() as runner:
        blocking, awaited = (calls(it(socket, timeout=60)) for it in (Disco, AsyncDisco))
        kinds = {
            "Disco": blocking,
            "AsyncDisco": {name: lambda it=it: runner.run(it()) for name, it in awaited.items()},
            "adapter": adapters(socket, runner.run),
        }
        print("ready", flush=True)
        for line in sys.stdin:
            kind, name = line.split()
            kinds[kind][name]()
            print("done", flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
