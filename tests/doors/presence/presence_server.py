"""`PresenceApp` for uvicorn: `alone`, `chat`, `with_grace`, and `mounted` in FastAPI."""

import asyncio
import os
import time

from fastapi import FastAPI
from starlette.datastructures import QueryParams

from discoagent.adapters.phoenix import PresenceApp, auth_token
from discoagent.phoenix import session
from tests.waiting import DEADLINE

session.LAST_PUSHES_SECONDS = DEADLINE


async def authorize(scope, topic, payload):
    if auth_token(scope) != (os.environ["TOKEN"] or None):
        return None
    return True if payload.get("watch") else (payload.pop("name"), payload)


async def on_connect(scope):
    return QueryParams(scope["query_string"]).get("user", True)


async def on_push(scope, topic, key, event, payload):
    if "query" in payload:
        await asyncio.to_thread(time.sleep, 0.01)
    return event, payload


chat = PresenceApp(authorize, on_connect=on_connect, broadcasts=True, on_push=on_push)
with_grace = PresenceApp(authorize, on_connect=on_connect, grace=60)
alone = PresenceApp(authorize)
mounted = FastAPI()
mounted.mount("/socket", PresenceApp(authorize))
