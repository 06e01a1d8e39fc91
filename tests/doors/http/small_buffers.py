"""The HTTP door with small socket buffers. On loopback the kernel takes megabytes of an answer."""

import socket

from discoagent.doors.http import server
from discoagent.doors.http.__main__ import main

listen = server._listen


async def listen_with_small_buffers(accept, address):
    listener = await listen(accept, address)
    listener.sockets[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
    return listener


if __name__ == "__main__":
    server._listen = listen_with_small_buffers
    main()
