"""The two applications that `browsers` runs in uvicorn."""

from typing import Any


def presence() -> Any:
    """Return the application that tracks everybody, in any topic."""
    from discoagent.adapters.phoenix import PresenceApp

    async def authorize(scope: Any, topic: str, payload: Any) -> Any:
        return payload["name"], {"device": "web", "away": False}

    return PresenceApp(authorize, idle=600)  # the benchmark sends no heartbeats


def bare() -> Any:
    """Return the floor: it holds the same sockets, and returns each frame."""

    async def echo(scope: Any, receive: Any, send: Any) -> None:
        await receive()
        await send({"type": "websocket.accept"})
        while (message := await receive())["type"] == "websocket.receive":
            await send({"type": "websocket.send", "text": message["text"]})

    return echo
