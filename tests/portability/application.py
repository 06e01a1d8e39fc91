"""An application that starts and stops on a system without an agent."""

import asyncio
import inspect

import httpx
import pytest

from discoagent import AgentUnavailable, Disco, TimeoutExpired
from discoagent.adapters.channels import ChannelLayer
from discoagent.adapters.httpx import Transport
from discoagent.adapters.socketio import AsyncManager, Manager
from discoagent.aio import AsyncDisco
from discoagent.testing import Agent

NEEDS_LINUX = "the agent needs Linux"


async def result(value):
    return await value if inspect.isawaitable(value) else value


async def use(client):
    disco = client(require=False)
    shop = await result(disco.register("shop", port=8000))
    await result(shop.update(tag="v2"))
    await result(shop.close())
    alice = await result(disco.track("room", "alice"))
    await result(alice.update({"away": True}))
    await result(alice.close())
    await result(disco.register("api", port=8001, shared=True, verify=True))
    await result(disco.register("job", ttl="10s"))
    with pytest.raises((AgentUnavailable, TimeoutExpired)):
        await result(disco.wait("db", timeout=0.1))
    strict = client("agent.sock")
    for call in (
        disco.list,
        lambda: disco.resolve("db"),
        lambda: disco.presence("room", key="alice"),
        lambda: strict.register("shop"),
        lambda: strict.broadcast("room", "said"),
        lambda: strict.watch("db").poll(1),
        lambda: strict.listen("room").poll(1),
    ):
        with pytest.raises(AgentUnavailable, match=NEEDS_LINUX):
            await result(call())
    await result(disco.close())
    await result(strict.close())


def main():
    for client in (Disco, AsyncDisco):
        asyncio.run(use(client))
    ChannelLayer(prefix="shop")
    Manager(channel="shop")
    AsyncManager(channel="shop")
    with pytest.raises(AgentUnavailable, match=NEEDS_LINUX), Agent():
        pass
    with (
        httpx.Client(transport=Transport()) as http,
        pytest.raises(httpx.ConnectError, match=NEEDS_LINUX),
    ):
        http.get("http://db.service.disco.internal/")
    Disco(require=False).register("left-open")
    print("stopped")
