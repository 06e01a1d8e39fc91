"""The TCP ports of this host: the kernel's tables, and whether a program could listen on one."""

import errno
import os
import socket
from collections.abc import Collection, Iterator
from contextlib import suppress

from discoagent.endpoints import Endpoint

TABLES = ("/proc/self/net/tcp", "/proc/self/net/tcp6")
_LISTENING = "0A"  # include/net/tcp_states.h


def bind_errno(at: Endpoint) -> int | None:
    """Return the errno that listening on this address of the host would give now, or None.

    The probe only binds, so it cannot take the port from a program that starts.
    """
    family = socket.AF_INET6 if ":" in at.host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(socket.getaddrinfo(at.host, at.port, family, socket.SOCK_STREAM)[0][4])
    except OSError as error:
        return error.errno
    return None


def refusal(at: Endpoint, former_users: Collection[int] = ()) -> int | None:
    """Return `bind_errno` for a program that may already run.

    A port on which this user or one of `former_users` listens counts as free: that is taken for the
    program itself.
    """
    code, ours = bind_errno(at), {os.geteuid(), *former_users}
    is_own = code == errno.EADDRINUSE and not ours.isdisjoint(_listeners(at.port))
    return None if is_own else code


def rows(table: str) -> Iterator[str]:
    """Yield a row for each socket in one of the `TABLES`, of which there may be a great many."""
    with suppress(OSError), open(table, encoding="ascii") as lines:
        lines.readline()  # the heading
        yield from lines


def _listeners(port: int) -> set[int]:
    """Return the users that listen on a TCP port."""
    users = set()
    for table in TABLES:
        for row in rows(table):
            _, local, _, state, _, _, _, uid, *_ = row.split()
            if state != _LISTENING:
                break  # the kernel lists them first
            if int(local.rpartition(":")[2], 16) == port:
                users.add(int(uid))
    return users
