"""The browsers of `private_topics`, which only count their frames and keep nothing for a topic.

With the URL of a door they connect to it. Without one, this process is also their server: a
`PresenceApp` with sockets in memory. Each line of the input is a JSON list with a method of
`Browsers` and its arguments; the answer is the count of each event so far.

It runs with the code of any commit, so it imports only the public API.
"""

import asyncio
import json
import math
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

EACH = 1_000  # topics of a socket
HEARTBEAT_SECONDS = 20
ROOM = "room"

Send = Callable[[str], Awaitable[None]]


async def _authorize(scope: Any, topic: str, payload: Any) -> Any:
    return (payload["key"], {"n": payload.get("n", 0)}) if "key" in payload else True


async def _relay(scope: Any, topic: str, key: str, event: str, payload: Any) -> Any:
    return event, payload


def _frame(topic: str, event: str, **payload: object) -> str:
    return json.dumps(["1", "1", topic, event, payload])


class Browsers:
    """All sockets. Each step returns when its frames have arrived."""

    def __init__(self, url: str | None) -> None:
        self.counts = Counter[str]()
        self._url = url
        self._sockets: list[Send] = []
        self._readers: dict[Send, asyncio.Task[None]] = {}
        self._topics = self._version = 0
        self._awaited: tuple[str, int] | None = None
        self._arrived = asyncio.Event()
        if url is None:
            from discoagent.adapters.phoenix import PresenceApp

            self._app = PresenceApp(_authorize, broadcasts=True, on_push=_relay, idle=math.inf)

    async def look(self) -> None:
        """Do nothing."""

    async def join(self, count: int, burst: int, payload: dict[str, str]) -> None:
        """Join further private topics, `burst` at a time."""
        for first in range(0, count, burst):
            expected = self.counts["presence_state"] + min(burst, count - first)
            for _ in range(min(burst, count - first)):
                if self._topics % EACH == 0:
                    self._sockets.append(await self._connect())
                topic = f"user:{self._topics}"
                await self._sockets[-1](_frame(topic, "phx_join", broadcasts=True, **payload))
                self._topics += 1
            await self._until("presence_state", expected)

    async def enter(self, count: int) -> None:
        """Add members to the room, each with a socket and a meta."""
        expected = self.counts["presence_state"] + count
        for number in range(count):
            self._sockets.append(await self._connect())
            await self._sockets[-1](_frame(ROOM, "phx_join", key=f"user-{number}"))
        await self._until("presence_state", expected)

    async def push(self, count: int, event: str, effect: str) -> None:
        """Let a member push, and wait each time until all members have the event `effect`."""
        for _ in range(count):
            expected = self.counts[effect] + len(self._sockets)
            self._version += 1
            await self._sockets[0](_frame(ROOM, event, key="user-0", n=self._version))
            await self._until(effect, expected)

    async def visit(self, count: int, topic: str) -> None:
        """Open a socket, join a topic without a meta, and close it after the reply."""
        for _ in range(count):
            expected = self.counts["phx_reply"] + 1
            send = await self._connect()
            await send(_frame(topic, "phx_join", broadcasts=True))
            await self._until("phx_reply", expected)
            reader = self._readers.pop(send)
            await send("")
            await reader

    async def time_passes(self, event: str, count: int) -> None:
        """Until so many frames have come, measure the CPU time of the loop's longest pass."""
        print("timing", flush=True)
        longest = 0.0
        while self.counts[event] < count:
            began = time.thread_time()
            await asyncio.sleep(0)
            longest = max(longest, time.thread_time() - began)
        print("longest", longest, flush=True)

    async def _until(self, event: str, count: int) -> None:
        if self.counts[event] < count:
            self._awaited = event, count
            self._arrived.clear()
            await self._arrived.wait()

    def _take(self, frame: str) -> None:
        _, _, topic, quoted, payload = frame.split(",", 4)  # decoding would distort the CPU time
        if topic == '"phoenix"':
            return
        event = quoted[1:-1]
        self.counts[event] += 1
        if event == "phx_reply" and '"error"' in payload:
            self.counts["refused"] += 1
            print("refused:", frame, flush=True)
        if self._awaited == (event, self.counts[event]):
            self._arrived.set()

    async def _connect(self) -> Send:
        """Return the function that sends a frame. The empty frame closes the socket."""
        frames = asyncio.Queue[str]()
        run = self._in_memory if self._url is None else self._at_door
        self._readers[frames.put] = asyncio.create_task(run(frames))
        return frames.put

    async def _in_memory(self, frames: asyncio.Queue[str]) -> None:
        handshake = [{"type": "websocket.connect"}]

        async def receive() -> dict[str, str]:
            if handshake:
                return handshake.pop()
            text = await frames.get()
            return {"type": "websocket.receive" if text else "websocket.disconnect", "text": text}

        async def send(message: Any) -> None:
            if "text" in message:
                self._take(message["text"])

        await self._app({"type": "websocket"}, receive, send)

    async def _at_door(self, frames: asyncio.Queue[str]) -> None:
        import aiohttp

        async def read() -> None:
            async for message in socket:
                self._take(message.data)

        async with aiohttp.ClientSession() as session, session.ws_connect(str(self._url)) as socket:
            reader = asyncio.create_task(read())
            while True:
                try:
                    text = await asyncio.wait_for(frames.get(), HEARTBEAT_SECONDS)
                except TimeoutError:
                    text = _frame("phoenix", "heartbeat")
                if not text:
                    break
                await socket.send_str(text)
        await reader


async def _main(url: str | None = None) -> None:
    browsers, lines = Browsers(url), asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(lines)
    await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    async for line in lines:
        method, *arguments = json.loads(line)
        await getattr(browsers, method)(*arguments)
        print("counts", json.dumps(browsers.counts), flush=True)


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
