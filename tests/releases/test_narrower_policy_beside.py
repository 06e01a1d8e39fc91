"""A reload ends the listeners of the previous release's library, and no others of that client."""

import sys

import pytest

from tests.agent.broadcast.test_narrower_policy import host  # noqa: F401
from tests.processes import Running
from tests.releases.known import PREVIOUS

pytestmark = pytest.mark.releases

# A presence server has multiplexed listeners. The script plays its browser.
APPLICATION = """
import asyncio, json, sys
from discoagent import Refused
from discoagent.adapters.phoenix import PresenceApp
from discoagent.aio import AsyncDisco

async def authorize(*_):
    return True

async def main():
    disco = AsyncDisco(sys.argv[1], timeout=30)
    app = PresenceApp(authorize, disco=disco, broadcasts=True)
    to_app, events = asyncio.Queue(), asyncio.Queue()

    async def send(message):
        if "text" in message and "presence" not in message["text"]:
            events.put_nowait(":".join(json.loads(message["text"])[2:4]))

    to_app.put_nowait({"type": "websocket.connect"})
    scope = {"type": "websocket", "headers": [], "query_string": b"", "path": "/"}
    socket = asyncio.create_task(app(scope, to_app.get, send))
    for topic in ("secret", "open"):
        frame = json.dumps([topic, "1", topic, "phx_join", {}])
        to_app.put_nowait({"type": "websocket.receive", "text": frame})
        await events.get()
    listener = await disco.listen("secret")
    print("listening", flush=True)
    try:
        await anext(listener)
    except Refused as error:
        for topic in ("secret", "open"):
            await disco.broadcast(topic, "after")
        print("ended", error.kind, *sorted([await events.get(), await events.get()]), flush=True)
    await socket

asyncio.run(main())
"""


def test_it_gets_the_usual_refusal(code_of, host):  # noqa: F811 - a fixture
    argv = [sys.executable, "-P", "-c", APPLICATION, host.socket]
    with Running(argv, code_of(PREVIOUS).environment) as program:
        program.line("^listening")
        host.reload("secret = []")
        assert program.line("^ended (.*)")[1] == "policy open:after secret:phx_error"
