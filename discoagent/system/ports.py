"""Whether a program could listen on a port at its next start, while it may still run there."""

import errno
import os
import socket
from collections.abc import Collection
from contextlib import suppress

from discoagent.endpoints import Endpoint

_LISTENING = "0A"  # the state in /proc/net/tcp


def refusal(at: Endpoint, former_users: Collection[int] = ()) -> int | None:
    """Return the errno that listening on this address of the host would give, or None.

    A port on which this user or one of `former_users` listens counts as free: that is taken for the
    program itself. The probe only binds, so it cannot take the port from a program that starts.
    """
    family = socket.AF_INET6 if ":" in at.host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(socket.getaddrinfo(at.host, at.port, family, socket.SOCK_STREAM)[0][4])
    except OSError as error:
        ours = {os.geteuid(), *former_users}
        if error.errno != errno.EADDRINUSE or ours.isdisjoint(_listeners(at.port)):
            return error.errno
    return None


def _listeners(port: int) -> set[int]:
    """Return the users that listen on a TCP port."""
    users = set()
    for name in ("tcp", "tcp6"):
        with suppress(OSError), open(f"/proc/net/{name}", encoding="ascii") as table:
            next(table)
            for line in table:
                _, local, _, state, _, _, _, uid, *_ = line.split()
                if state != _LISTENING:
                    break  # the kernel lists them first, and connections may be many
                if int(local.rpartition(":")[2], 16) == port:
                    users.add(int(uid))
    return users
