"""Finds the server of which this process is a worker, for `register(shared=True)`.

Workers come and go, and during a reload there may be none. Their master stays, so the instance has
its lifetime. The master is the parent that has the worker's socket.
"""

import _socket
import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

FORKED_WITHOUT_EXEC = 0x40  # PF_FORKNOEXEC among the flags of proc_pid_stat(5)


class Server(NamedTuple):
    """The process to which a shared instance belongs.

    `foreign`: it runs as another user than its workers. `predecessor`: the master that has started
    it, to be replaced by it (gunicorn's USR2). `old_agent`: the agent does not know `shared`.
    """

    pid: int
    foreign: bool = False
    predecessor: int | None = None
    old_agent: bool = False

    def arguments(self) -> dict[str, Any]:
        """Return those of `register`; `shared` only if needed, as agents up to 0.2.0 refuse it."""
        arguments: dict[str, Any] = {"lifetime": ["process", self.pid]}
        if takes_over := self.takes_over():
            arguments["replace"] = True
        if self.foreign or (takes_over and not self.old_agent):
            arguments["shared"] = True
        return arguments

    def takes_over(self) -> bool:
        """Return whether its predecessor still runs, and so may have the instance."""
        process = _process(self.pid) if self.predecessor else None
        return process is not None and process.parent == self.predecessor

    def is_succeeded_by(self, pid: int) -> bool:
        """Return whether it has started this process as a new master: its workers are forks."""
        other = _process(pid)
        started = other is not None and other.parent == self.pid and not other.forked
        return started and self.pid == os.getppid() and _is_fork_of(self.pid)


def find_server(port: int | None) -> Server:
    """Return the parent if this process serves `port` as its worker, else this process."""
    named = os.environ.get("GUNICORN_PID", "")
    predecessor = int(named) if named.isdecimal() else None
    parent = os.getppid()
    # A former master and a service manager have the socket, too. 0: outside of this pid namespace.
    if parent in (0, predecessor) or _is_service_manager(parent) or not _works_for(parent, port):
        return Server(os.getpid(), predecessor=predecessor)
    return Server(parent, _is_foreign(parent), predecessor)


class _Process(NamedTuple):
    name: bytes
    parent: int
    forked: bool


class _Bound(NamedTuple):
    """A socket; `uid` is the user who has made it."""

    inode: int
    uid: int
    reuses_port: bool


def _works_for(parent: int, port: int | None) -> bool:
    ours = list(_bound_to(port))
    if not ours:
        return False
    if any(it.reuses_port for it in ours) and _is_fork_of(parent):
        return True  # each worker has a socket of its own, and the master may have none
    try:
        theirs = {found.st_ino for _, found in _sockets(parent)}
    except OSError:
        # A fork has its parent's sockets. One that another user has made is not our own work.
        inherited = not _is_foreign(parent) or any(it.uid != os.geteuid() for it in ours)
        return inherited and _is_fork_of(parent)
    return any(it.inode in theirs for it in ours)


def _bound_to(port: int | None) -> Iterator[_Bound]:
    """Yield our sockets with this port. /proc/net would omit those that do not listen yet."""
    with suppress(OSError):  # there is no /proc
        for descriptor, found in _sockets("self"):
            with suppress(OSError):  # another thread has closed it
                # Otherwise a default timeout, or gevent's class, would make the socket non-blocking
                # for all workers. With this flag Python assumes that it is, and changes nothing.
                view = _socket.socket(-1, socket.SOCK_STREAM | socket.SOCK_NONBLOCK, 0, descriptor)
                try:
                    internet = view.family in (socket.AF_INET, socket.AF_INET6)
                    if internet and view.getsockname()[1] == port:
                        reuses = view.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT)
                        yield _Bound(found.st_ino, found.st_uid, bool(reuses))
                finally:
                    view.detach()


def _sockets(pid: int | str) -> Iterator[tuple[int, os.stat_result]]:
    """Yield descriptor and status of a process's sockets. Raises OSError if they are hidden."""
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # it was closed
            if os.readlink(link).startswith("socket:"):  # `stat` of a file could block
                yield int(link.name), link.stat()


def _is_fork_of(parent: int) -> bool:
    """Return whether this process runs its parent's program; an adopted daemon does not."""
    ours = _process(os.getpid())
    try:
        return ours is not None and ours.forked and os.getsid(parent) == os.getsid(0)
    except OSError:
        return False


def _is_service_manager(parent: int) -> bool:
    """Return whether the parent only passes sockets on, as in sd_listen_fds(3)."""
    process = _process(parent)
    activated = os.environ.get("LISTEN_PID") == str(os.getpid())
    return activated or (process is not None and process.name == b"systemd")


def _is_foreign(pid: int) -> bool:
    """Return whether a process belongs to another user, and we are not root."""
    try:
        os.kill(pid, 0)
    except OSError as error:
        return isinstance(error, PermissionError)
    return False


def _process(pid: int) -> _Process | None:
    try:
        head, _, tail = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")
    except OSError:
        return None
    fields = tail.split()
    forked = bool(int(fields[6]) & FORKED_WITHOUT_EXEC)
    return _Process(head.partition(b"(")[2], int(fields[1]), forked)
