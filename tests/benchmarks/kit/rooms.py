"""The applications that `browsers` runs in uvicorn."""

import asyncio
import gc
import json
import time
from typing import Any

DELAY = 0.008  # seconds in a slow `authorize`


async def _quick(scope: Any, topic: str, payload: Any) -> Any:
    return payload["name"], {"device": "web", "away": False}


async def _waiting(scope: Any, topic: str, payload: Any) -> Any:
    await asyncio.sleep(DELAY)
    return await _quick(scope, topic, payload)


async def _blocking(scope: Any, topic: str, payload: Any) -> Any:
    time.sleep(DELAY)  # as a database driver without asyncio does
    return await _quick(scope, topic, payload)


async def _relay(scope: Any, topic: str, key: str, event: str, payload: Any) -> Any:
    return event, payload


def _application(authorize: Any, **options: Any) -> Any:
    from discoagent.adapters.phoenix import PresenceApp

    return PresenceApp(authorize, **options)


def quick() -> Any:
    """Return the application that tracks everybody, in any topic."""
    return _application(_quick)


def chat() -> Any:
    """Return the same with each push broadcast to its topic."""
    return _application(_quick, broadcasts=True, on_push=_relay)


def tuned() -> Any:
    """Return the same with the manual's settings of the garbage collector."""
    application = quick()
    gc.freeze()
    gc.set_threshold(50_000, 4, 500)
    return application


def waiting() -> Any:
    """Return the same with an `authorize` that awaits something."""
    return _application(_waiting)


def blocking() -> Any:
    """Return the same with an `authorize` that blocks the event loop."""
    return _application(_blocking)


def bare() -> Any:
    """Return the floor: it holds the same sockets, and replies `ok` to each request."""

    async def agree(scope: Any, receive: Any, send: Any) -> None:
        await receive()
        await send({"type": "websocket.accept"})
        while (message := await receive())["type"] == "websocket.receive":
            reply = [*json.loads(message["text"])[:3], "phx_reply", {"status": "ok"}]
            await send({"type": "websocket.send", "text": json.dumps(reply)})

    return agree
