"""A chat room that shows who is online, with a sign-in and a sign-out. Run it beside an agent:

pip install fastapi uvicorn websockets
uvicorn --app-dir examples/room app:app
"""

import asyncio
import gc
import logging
import os
from pathlib import Path
from typing import Annotated

import sessions
from fastapi import Body, FastAPI, HTTPException, Response
from fastapi.staticfiles import StaticFiles

from discoagent import AgentUnavailable, Disco, DiscoError
from discoagent.adapters.phoenix import PresenceApp, auth_token, disconnect
from discoagent.aio import AsyncDisco

NAME_BYTES_MAX, TEXT_CHARACTERS_MAX = 128, 500
GRACE_SECONDS = float(os.environ.get("ROOM_GRACE", "3"))  # long enough for a reload
JsonField = Annotated[str, Body(embed=True)]

logger = logging.getLogger(__name__)
app = FastAPI(openapi_url=None)
disco = AsyncDisco()
with Disco() as blocking:
    HOST = blocking.status()["node"]


@app.post("/login")
def sign_in(name: JsonField) -> str:
    """Return the token of a new session. A real application checks a password first."""
    visible = name.replace("\u200c", "").replace("\u200d", "")  # Persian and emoji need joiners
    if not (visible and visible.isprintable() and len(name.encode()) <= NAME_BYTES_MAX):
        raise HTTPException(400, f"a name must be 1 to {NAME_BYTES_MAX} bytes of printable text")
    return sessions.create(name)


@app.post("/user")
def current_user(token: JsonField) -> str | None:
    """Return the session's user. A page cannot tell a refused socket from an unreachable server."""
    return sessions.find_user(token)


@app.post("/logout")
async def sign_out(token: JsonField) -> None:
    """End the user's sessions before closing the sockets, because the tabs will reconnect."""
    if name := await asyncio.to_thread(sessions.find_user, token):
        await asyncio.to_thread(sessions.end_all, name)
        try:
            await disconnect(disco, name)
        except AgentUnavailable:
            logger.exception("The sockets of %s may still be open", name)


@app.get("/agent-health")
async def agent_health() -> Response:
    """Tell the load balancer whether this host's agent answers."""
    try:
        await disco.ping()
    except DiscoError:
        return Response(status_code=503)
    return Response()


async def on_connect(scope: dict) -> str | None:
    """Return the user of a new socket, or None to refuse it."""
    scope["user"] = await asyncio.to_thread(sessions.find_user, auth_token(scope))
    return scope["user"]


async def authorize(scope: dict, topic: str, payload: dict) -> tuple[str, dict] | None:
    """Return the key and the meta of a tab, or None to refuse it."""
    if topic != "room-demo:lobby":
        return None
    return scope["user"], {"host": HOST, "away": payload.get("away") is True}


async def on_push(
    scope: dict, topic: str, key: str | None, event: str, payload: dict
) -> tuple[str, dict] | None:
    """Return the message for everyone in the room, or None to refuse the push."""
    if key is None:  # the tab may only watch
        return None
    text = payload.get("text")
    if event != "new_msg" or not isinstance(text, str):
        return None
    if not text.strip() or len(text) > TEXT_CHARACTERS_MAX:
        return None
    return "new_msg", {"name": key, "text": text}  # the name comes from the session, not the push


sockets = PresenceApp(
    authorize, on_connect=on_connect, grace=GRACE_SECONDS, broadcasts=True, on_push=on_push
)
app.mount("/socket", sockets)
app.mount("/", StaticFiles(directory=Path(__file__).with_name("static"), html=True))

# When a crowd joins, the garbage collector would scan the same living objects again and again.
gc.freeze()
gc.set_threshold(50_000, 4, 500)
