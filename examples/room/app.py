"""A room that shows who is online, on any number of hosts. Run it beside the agent of each:

pip install fastapi uvicorn websockets
uvicorn --app-dir examples/room app:app
"""

from pathlib import Path

from fastapi import FastAPI
from fastapi.staticfiles import StaticFiles

from discoagent import Disco
from discoagent.adapters.phoenix import PresenceApp

with Disco() as disco:
    HOST = disco.status()["node"]


async def authorize(scope: dict, topic: str, payload: dict) -> tuple[str, dict] | None:
    """Return the key and the meta of a tab, or None to refuse it."""
    name = payload.get("name")  # a real application takes it from the login: see scope["headers"]
    if topic != "room:lobby" or not isinstance(name, str):
        return None
    return name, {"host": HOST, "away": payload.get("away") is True}


app = FastAPI(openapi_url=None)
app.mount("/socket", PresenceApp(authorize))
app.mount("/", StaticFiles(directory=Path(__file__).with_name("static"), html=True))
