"""An agent that gets only four bytes of `TCP_INFO`, as under the user-mode emulator qemu 7.2."""

import socket

from discoagent.agent.command import main


def getsockopt(self, level, option, *size):
    is_info = (level, option) == (socket.IPPROTO_TCP, socket.TCP_INFO)
    return socket.SocketType.getsockopt(self, level, option, *((4,) if is_info else size))


if __name__ == "__main__":
    socket.socket.getsockopt = getsockopt
    main()
