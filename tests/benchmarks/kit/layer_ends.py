"""The two ends of a channel layer, for `channel_layers`. The arguments are `BACKEND CONFIG`.

Each line on stdin is a command as a JSON list, and is answered by a line of JSON:

    ["join", GROUP, MEMBERS]          start so many readers; the answer is the channel of the first
    ["expect", COUNT]                 the milliseconds until the last reader had each next message
    ["send", METHOD, NAME, COUNT, S]  send a message every S seconds
"""

import asyncio
import json
import pkgutil
import sys
import time
from collections import Counter
from typing import Any


class End:
    """A process with a layer. A reader is one task, without the consumer of Channels around it."""

    def __init__(self, layer: Any) -> None:
        self._layer = layer
        self._readers: list[asyncio.Task[None]] = []
        self._arrivals: Counter[int] = Counter()
        self._delays: asyncio.Queue[float] = asyncio.Queue()

    async def join(self, group: str, members: int) -> str:
        """Start the readers of a group."""
        channels = [await self._layer.new_channel() for _ in range(members)]
        for channel in channels:
            await self._layer.group_add(group, channel)
            self._readers.append(asyncio.create_task(self._read(channel, members)))
        return str(channels[0])

    async def _read(self, channel: str, members: int) -> None:
        while True:
            sent = (await self._layer.receive(channel))["at"]
            self._arrivals[sent] += 1
            if self._arrivals[sent] == members:
                del self._arrivals[sent]
                self._delays.put_nowait((time.monotonic_ns() - sent) / 1e6)

    async def expect(self, count: int) -> list[float]:
        """Return the delays of the next messages."""
        return [await self._delays.get() for _ in range(count)]

    async def send(self, method: str, name: str, count: int, seconds: float) -> None:
        """Send messages of about 100 bytes."""
        for _ in range(count):
            await asyncio.sleep(seconds)
            message = {"type": "chat.line", "at": time.monotonic_ns(), "text": "x" * 70}
            await getattr(self._layer, method)(name, message)


async def main(backend: str, config: str) -> None:
    """Obey until stdin is closed."""
    end = End(pkgutil.resolve_name(backend)(**json.loads(config)))
    lines = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(lines)
    await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    async for line in lines:
        command, *arguments = json.loads(line)
        print("answer", json.dumps(await getattr(end, command)(*arguments)), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
