"""The HTTP door with low limits for clients that do not read, so that a test reaches them soon."""

import socket

from discoagent.channels import outbox
from discoagent.doors.http import api, connections, presence, server
from discoagent.doors.http.__main__ import main

listen = server._listen


async def listen_with_small_buffers(accept, address):
    """The kernel would take megabytes of each answer."""
    listener = await listen(accept, address)
    listener.sockets[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
    return listener


if __name__ == "__main__":
    connections.UNREAD_BYTES_MAX = 1_000_000
    api.BEHIND_BYTES_MAX = 64 * 1024
    api.BEHIND_SECONDS_MAX = 0.05
    outbox.UNSENT_BYTES_MAX = 64 * 1024
    presence.SERVER_METAS_MAX = 2
    server._listen = listen_with_small_buffers
    main()
