"""Clients of the channel protocol, and an ASGI server for them within the test's own loop."""

import asyncio
import json
from contextlib import asynccontextmanager
from functools import partial
from itertools import count

OK = {"status": "ok", "response": {}}


def error(reason):
    return {"status": "error", "response": {"reason": reason}}


class ClosedError(Exception):
    """The server has closed the socket; the argument is its code."""


class Client:
    """Makes requests, and applies states and diffs as Phoenix's `Presence` does."""

    def __init__(self, send, receive):
        self.send_text, self.receive_text = send, receive
        self.frames = []
        self._refs = map(str, count(1))
        self._joins = {}
        self._replies = {}
        self._states = {}

    async def send(self, topic, event, payload=None, join_ref=None):
        """Send a request, and return its ref."""
        ref = next(self._refs)
        if event == "phx_join":
            self._joins[topic] = ref
        frame = [join_ref or self._joins.get(topic), ref, topic, event, payload or {}]
        await self.send_text(json.dumps(frame))
        return ref

    async def read(self):
        frame = json.loads(await self.receive_text())
        self.frames.append(frame)
        _, ref, topic, event, payload = frame
        if event == "phx_reply":
            self._replies[ref] = payload
        elif event == "presence_state":
            self._states[topic] = _by_ref(payload)
        elif event == "presence_diff":
            state = self._states[topic] | _by_ref(payload["joins"])
            left = _by_ref(payload["leaves"])
            self._states[topic] = {ref: it for ref, it in state.items() if ref not in left}
        return frame

    async def reply(self, ref):
        while ref not in self._replies:
            await self.read()
        return self._replies[ref]

    async def ask(self, topic, event, payload=None, join_ref=None):
        return await self.reply(await self.send(topic, event, payload, join_ref))

    async def join(self, topic, **payload):
        assert await self.ask(topic, "phx_join", payload) == OK
        assert (await self.read())[3] == "presence_state"

    async def beat(self):
        assert await self.ask("phoenix", "heartbeat") == OK

    def shown(self, topic):
        """Return the metas of each key, without their refs."""
        shown = {}
        for key, meta in self._states[topic].values():
            plain = {name: it for name, it in meta.items() if not name.startswith("phx_ref")}
            shown.setdefault(key, []).append(plain)
        return shown

    async def sees(self, topic, expected):
        while self.shown(topic) != expected:
            await self.read()

    def diffs(self):
        return [it[4] for it in self.frames if it[3] == "presence_diff"]

    def messages(self):
        """Return the event and the payload of each broadcast and `missed` that was read."""
        return [(it[3], it[4]) for it in self.frames if not it[3].startswith(("phx_", "presence_"))]

    async def message(self):
        """Read until one more of these has come, and return it."""
        known = len(self.messages())
        while len(self.messages()) == known:
            await self.read()
        return self.messages()[-1]

    async def close_code(self):
        """Read until the server closes the socket."""
        try:
            while True:
                await self.read()
        except ClosedError as closed:
            return closed.args[0]


def _by_ref(presences):
    return {it["phx_ref"]: (key, it) for key, each in presences.items() for it in each["metas"]}


async def _deliver(outward, is_broken, message):
    if is_broken.is_set():
        raise BrokenPipeError
    await outward.put(message)


@asynccontextmanager
async def connected(app, *, unread=0, subprotocols=(), **headers):
    """Yield a client of an ASGI application; `unread`: the frames that the network holds.

    Raises ClosedError if the handshake is refused. `client.report_end(code)` tells the application
    that the socket has ended, and after `client.fail_sends()` each of its sends fails.
    """
    inward, outward = asyncio.Queue(), asyncio.Queue(unread)
    scope = {
        "type": "websocket",
        "path": "/any/path",
        "subprotocols": list(subprotocols),
        "headers": [(name.encode(), value.encode()) for name, value in headers.items()],
    }

    async def send(message):
        kind = "text" if isinstance(message, str) else "bytes"
        inward.put_nowait({"type": "websocket.receive", kind: message})

    async def next_message():
        message = await outward.get()
        if message["type"] == "websocket.close":
            raise ClosedError(message["code"])
        return message

    async def receive():
        return (await next_message())["text"]

    def report_end(code=1000):
        inward.put_nowait({"type": "websocket.disconnect", "code": code})

    is_broken = asyncio.Event()
    deliver = partial(_deliver, outward, is_broken)
    client = Client(send, receive)
    client.report_end, client.fail_sends = report_end, is_broken.set
    client.handler = asyncio.create_task(app(scope, inward.get, deliver))
    inward.put_nowait({"type": "websocket.connect"})
    try:
        client.subprotocol = (await next_message())["subprotocol"]
        yield client
    finally:
        report_end()
        await asyncio.wait([client.handler])
        if not client.handler.cancelled():
            client.handler.result()
