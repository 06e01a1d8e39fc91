"""A WAN on loopback: `python -m tests.benchmarks.kit.wan_relay MILLISECONDS HOST:PORT...`.

It prints an address for each target, and passes bytes on with that delay each way. For each line on
its stdin it prints how many it has passed so far.
"""

import asyncio
import contextlib
import sys
from functools import partial

from discoagent import endpoints


class Wan:
    """All connections."""

    def __init__(self, delay: float) -> None:
        self.passed = 0
        self._delay = delay

    async def serve(self, target: str, *near) -> None:
        """Connect a client to its target."""
        with contextlib.suppress(ConnectionError, asyncio.CancelledError):
            far = await asyncio.open_connection(*endpoints.parse(target))
            await asyncio.gather(self._copy(near[0], far[1]), self._copy(far[0], near[1]))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        later = asyncio.get_running_loop().call_later
        while data := await reader.read(65_536):
            self.passed += len(data)
            later(self._delay, writer.write, data)
        later(self._delay, writer.close)


async def main(milliseconds: str, *targets: str) -> None:
    """Serve until stdin is closed."""
    wan = Wan(float(milliseconds) / 1000)
    servers = [await asyncio.start_server(partial(wan.serve, it), "127.0.0.1") for it in targets]
    print(*("{}:{}".format(*it.sockets[0].getsockname()) for it in servers), flush=True)
    while await asyncio.to_thread(sys.stdin.readline):
        print(wan.passed, flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
