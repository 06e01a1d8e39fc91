"""An agent whose resolver knows no name in `invalid`, and says so without asking a server."""

import socket

from discoagent.agent.command import main

getaddrinfo = socket.getaddrinfo


def look_up(host, *arguments, **options):
    if str(host).endswith(".invalid"):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    return getaddrinfo(host, *arguments, **options)


if __name__ == "__main__":
    socket.getaddrinfo = look_up
    main()
