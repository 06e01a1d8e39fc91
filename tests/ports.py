"""Ports that stay free while a test starts or restarts the program that listens on them.

A port from `bind(0)` is ephemeral: once it is closed, the kernel may give it to any connection of
any process. These ports are below the ephemeral range. Each process draws them from blocks that it
has claimed, so parallel tests do not get the same one.
"""

import os
import random
import socket
import threading
from collections import deque
from collections.abc import Iterator

BLOCK_SIZE = 100
BLOCKS = range(10_000, 18_000, BLOCK_SIZE)

claims: deque[int] = deque()  # the descriptors that hold the last two blocks
_lock = threading.Lock()


def free_port() -> int:
    """Return a free port of 127.0.0.1. The next port is free too, as an agent needs."""
    with _lock:
        return next(port for port in _ports if _is_free(port) and _is_free(port + 1))


def free_address() -> str:
    """Return 127.0.0.1 with a `free_port`."""
    return f"127.0.0.1:{free_port()}"


def _claimed_ports() -> Iterator[int]:
    """Yield every second port of one block after another.

    The previous block stays claimed, because a test may still restart a program there.
    """
    while True:
        claim, first = _claim_block()
        claims.append(claim)
        yield from range(first + 2, first + BLOCK_SIZE, 2)
        if len(claims) > 1:
            os.close(claims.popleft())


def _claim_block() -> tuple[int, int]:
    """Bind the first port of a random block; return the descriptor and that port."""
    for first in random.SystemRandom().sample(BLOCKS, len(BLOCKS)):
        if claim := _bound(first):
            return claim.detach(), first
    raise OSError(f"no block of ports from {BLOCKS.start} to {BLOCKS.stop} is free")


def _is_free(port: int) -> bool:
    if probe := _bound(port):
        probe.close()
    return probe is not None


def _bound(port: int) -> socket.socket | None:
    probe = socket.socket()
    try:
        probe.bind(("127.0.0.1", port))
    except OSError:
        probe.close()
        return None
    return probe


_ports = _claimed_ports()
