"""Attempts to connect to the port of a lost peer's instance."""

import socket
import time
from contextlib import suppress

from discoagent.agent.peers.lost_instances import try_port
from discoagent.core.effects import DialOutcome, TryPort

DELAYED_ACK = 0.15  # Linux completes the handshake by itself after about 0.2 s


async def test_the_server_sees_no_connection():
    """Except for attempts during which this process has stalled."""
    stalled = seen = 0
    with socket.create_server(("127.0.0.1", 0)) as server:
        for _ in range(10):
            began = time.monotonic()
            attempt = TryPort("b", "127.0.0.1:7800", server.getsockname()[1])
            assert await try_port(attempt) is DialOutcome.OPEN
            stalled += time.monotonic() - began > DELAYED_ACK

        server.setblocking(False)
        with suppress(BlockingIOError):
            while True:
                server.accept()[0].close()
                seen += 1

    assert seen <= stalled
