"""The DNS door with a table in place of the host's resolver, which no test may ask."""

import socket
import sys
import threading

from discoagent.doors.dns.__main__ import main

NAMES = {"db1.test": "10.2.0.1", "db2.test": "10.2.0.2"}
real = socket.getaddrinfo


def getaddrinfo(host, port, *_, **__):
    name = host.decode() if isinstance(host, bytes) else host
    if name.startswith("hangs"):
        print(f"looking up {name}", file=sys.stderr, flush=True)
        threading.Event().wait()
    return real(NAMES.get(name, name), port, flags=socket.AI_NUMERICHOST)


if __name__ == "__main__":
    socket.getaddrinfo = getaddrinfo
    main()
