"""A chat room that shows who is online, on any number of hosts. Run it beside the agent of each:

pip install fastapi uvicorn websockets
uvicorn --app-dir examples/room app:app
"""

import gc
from pathlib import Path

from fastapi import FastAPI
from fastapi.staticfiles import StaticFiles

from discoagent import Disco
from discoagent.adapters.phoenix import PresenceApp

TEXT_CHARACTERS_MAX = 500

with Disco() as disco:
    HOST = disco.status()["node"]


async def authorize(scope: dict, topic: str, payload: dict) -> tuple[str, dict] | None:
    """Return the key and the meta of a tab, or None to refuse it."""
    name = payload.get("name")  # a real application takes it from the login: see scope["headers"]
    if topic != "room:lobby" or not isinstance(name, str):
        return None
    return name, {"host": HOST, "away": payload.get("away") is True}


async def on_push(
    scope: dict, topic: str, key: str | None, event: str, payload: dict
) -> tuple[str, dict] | None:
    """Return the message for everyone in the room, or None to refuse the push."""
    text = payload.get("text")
    if event != "new_msg" or not isinstance(text, str):
        return None
    if not text.strip() or len(text) > TEXT_CHARACTERS_MAX:
        return None
    return "new_msg", {"name": key, "text": text}  # the name is that of the join, not of the push


app = FastAPI(openapi_url=None)
app.mount("/socket", PresenceApp(authorize, broadcasts=True, on_push=on_push))
app.mount("/", StaticFiles(directory=Path(__file__).with_name("static"), html=True))

# When a crowd joins, the garbage collector would scan the same living objects again and again.
gc.freeze()
gc.set_threshold(50_000, 4, 500)
