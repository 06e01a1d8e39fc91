"""`PresenceApp` for uvicorn: `alone`, and `mounted` in FastAPI."""

import os

from fastapi import FastAPI

from discoagent.adapters.phoenix import PresenceApp, auth_token


async def authorize(scope, topic, payload):
    if auth_token(scope) != (os.environ["TOKEN"] or None):
        return None
    return payload.pop("name"), payload


alone = PresenceApp(authorize)
mounted = FastAPI()
mounted.mount("/socket", PresenceApp(authorize))
