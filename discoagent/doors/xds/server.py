"""The listening socket of the xDS door, and the wiring of its parts."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from discoagent import endpoints
from discoagent.config.settings import XdsSettings
from discoagent.doors.follower import Follower
from discoagent.doors.listening import may_ask, socket_address
from discoagent.doors.program import connections_max
from discoagent.doors.xds.dispatcher import Dispatcher
from discoagent.doors.xds.transport import Clients, Connection

KEEPALIVE_SECONDS = 60  # of silence, until the kernel probes for a client whose host has vanished


@asynccontextmanager
async def serve(follower: Follower, settings: XdsSettings) -> AsyncIterator[str]:
    """Answer from a follower until the block ends; the value is the address."""
    clients = Clients(may_ask(settings.allow), connections_max())
    dispatcher = Dispatcher(follower, clients, eject=settings.eject)
    listener = await _bound(settings.listen)
    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: Connection(clients, dispatcher), sock=listener)
    # All clients return together after a restart. With such a `backlog`, asyncio would also
    # accept that many before the door can refuse one.
    listener.listen(socket.SOMAXCONN)
    try:
        async with asyncio.TaskGroup() as tasks:  # a bug in the dispatcher must end the door
            dispatching = tasks.create_task(dispatcher.run())
            yield str(endpoints.Endpoint(*listener.getsockname()[:2]))
            dispatching.cancel()
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None  # its class decides the exit code
    finally:
        server.close()
        clients.close()


async def _bound(listen: str) -> socket.socket:
    """Return a listening socket, whose connections inherit its options. Raises OSError."""
    family, address = await socket_address(listen)
    listener = socket.create_server(
        address, family=family, dualstack_ipv6=family == socket.AF_INET6
    )
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_SECONDS)
    return listener
