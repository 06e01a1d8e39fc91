"""The path of the agent's local socket, for the agent and its clients.

    1. /run/discoagent/agent.sock               the system's agent
    2. $XDG_RUNTIME_DIR/discoagent/agent.sock   a user's agent, if the variable is set
    3. /tmp/discoagent-UID/agent.sock           otherwise; the directory is private to the user

The agent listens on the first path that it can use. A client connects to the first one on which an
agent listens.
"""

import errno
import os
import socket
import stat
import struct
import time
from collections.abc import Mapping
from contextlib import suppress

from discoagent.errors import AgentUnavailable, DiscoError, InvalidRequest, Refused, TimeoutExpired

PATH_BYTES_MAX = 107  # sun_path holds 108 bytes with its NUL
CLIENT_VARIABLE = "DISCO_SOCKET"
SYSTEM_DIRECTORY = "/run/discoagent"
SOCKET_NAME = "agent.sock"
_SO_SNDTIMEO_NEW = 67  # takes 64-bit times, also where a long has 32 bits

SocketPath = str | os.PathLike[str]


def candidate_paths(environ: Mapping[str, str] | None = None) -> list[str]:
    """Return the default socket paths, in order of precedence, without accessing them."""
    environ = os.environ if environ is None else environ
    directories = [SYSTEM_DIRECTORY]
    if runtime := environ.get("XDG_RUNTIME_DIR"):
        directories.append(f"{runtime.rstrip('/')}/discoagent")
    directories.append(private_directory())
    return [f"{directory}/{SOCKET_NAME}" for directory in directories]


def private_directory() -> str:
    """Return the directory of the last default path, which is private to this user."""
    return f"/tmp/discoagent-{os.geteuid()}"  # noqa: S108 - `daemon_path` makes it 0700, clients check its owner


def check_path(path: SocketPath) -> str:
    """Return `path` as text if it is valid for a Unix socket. Raises InvalidRequest."""
    path = os.fspath(path)
    size = len(os.fsencode(path))
    if not path or "\0" in path:
        raise InvalidRequest("socket: the path is empty or contains a NUL byte", field="socket")
    if size > PATH_BYTES_MAX:
        raise InvalidRequest(
            f"socket: {path} is {size} bytes long, the maximum is {PATH_BYTES_MAX}",
            field="socket",
        )
    return path


# -- the agent -------------------------------------------------------------------------------------


def daemon_path(path: str | None = None, environ: Mapping[str, str] | None = None) -> str:
    """Return the path on which the agent should listen; create the directory of a default path.

    An explicit `path` is only validated. Raises InvalidRequest if it is too long, and Refused if
    none of the default paths can be used.
    """
    if path:
        return check_path(path)
    *preferred, last = candidate_paths(environ)
    for candidate in preferred:
        if len(os.fsencode(candidate)) <= PATH_BYTES_MAX and _made(
            os.path.dirname(candidate), 0o755
        ):
            return candidate
    directory = os.path.dirname(last)
    if not _made(directory, 0o700) or (fault := _not_private(directory)):
        fault = _not_private(directory) or "cannot be made"
        raise Refused(
            f"socket: {directory} {fault}; name another path with --socket", kind="permission"
        )
    return last


def _made(directory: str, mode: int) -> bool:
    """Return whether the directory exists and is writable, after trying to create it."""
    with suppress(OSError):
        os.mkdir(directory, mode)
    return os.path.isdir(directory) and os.access(directory, os.W_OK | os.X_OK)


def _not_private(directory: str) -> str | None:
    """Return the reason why a directory is not private to this user, or None.

    Any user can create names in /tmp.
    """
    try:
        found = os.lstat(directory)
    except OSError as error:
        return f"cannot be used: {error.strerror}"
    if not stat.S_ISDIR(found.st_mode):
        return "is not a directory"
    if found.st_uid != os.geteuid():
        return f"belongs to uid {found.st_uid}, not to this user"
    if stat.S_IMODE(found.st_mode) & 0o077:
        return f"has mode {stat.S_IMODE(found.st_mode):04o}, must be 0700: other users may use it"
    return None


# -- the client ------------------------------------------------------------------------------------


def client_paths(
    path: SocketPath | None = None, environ: Mapping[str, str] | None = None
) -> list[str]:
    """Return the paths that a client tries: `path`, else DISCO_SOCKET, else the default paths."""
    environ = os.environ if environ is None else environ
    if path is None:
        path = environ.get(CLIENT_VARIABLE) or None  # an empty variable counts as unset
    return candidate_paths(environ) if path is None else [check_path(path)]


def listening_path(paths: list[str], timeout: float) -> str:
    """Return the first path on which an agent listens. Raises as `connect`."""
    path, end = connect(paths, timeout)
    end.close()
    return path


def connect(paths: list[str], timeout: float) -> tuple[str, socket.socket]:
    """Connect to the first path on which an agent listens; return it, and the socket.

    `timeout` is the time in seconds for one connection attempt, which blocks only if the backlog is
    full. Raises AgentUnavailable immediately if no agent listens on any path; Refused if this user
    lacks the permission; TimeoutExpired; DiscoError if no file descriptor is left.
    """
    faults = []
    for path in paths:
        found = _connected(path, timeout)
        if isinstance(found, socket.socket):
            return path, found
        faults.append((path, found))
    for path, fault in faults:
        if fault == errno.EACCES:
            raise Refused(
                f"permission denied on {path}: this user must be in the group that may use the "
                "agent (socket_group, `discoagent` by default)",
                kind="permission",
            )
    tried = ", ".join(f"{path} ({_words(fault)})" for path, fault in faults)
    raise AgentUnavailable(f"no agent listens: tried {tried}; start discoagent or set DISCO_SOCKET")


def _connect_within(end: socket.socket, path: str, timeout: float) -> int:
    """Connect a socket; return 0, or the errno, which is EAGAIN after the timeout."""
    # Not a timeout of Python: a non-blocking connect to a full backlog fails immediately.
    end.settimeout(None)
    timeval = "qq" if socket.SO_SNDTIMEO == _SO_SNDTIMEO_NEW else "ll"
    deadline = time.monotonic() + timeout
    while True:
        limit = struct.pack(timeval, *divmod(max(int(timeout * 1e6), 1000), 1_000_000))
        end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, limit)
        if fault := end.connect_ex(path):
            return fault
        try:
            end.getpeername()
        except OSError:  # after EINTR, Python reports success for a socket that is not connected
            if (timeout := deadline - time.monotonic()) <= 0:
                return errno.EAGAIN
        else:
            return 0


def _connected(path: str, timeout: float) -> socket.socket | int:
    """Return a socket that is connected to `path`, or the errno of the attempt."""
    if len(os.fsencode(path)) > PATH_BYTES_MAX:
        return errno.ENAMETOOLONG
    directory = os.path.dirname(path)
    if directory == private_directory() and os.path.exists(directory) and _not_private(directory):
        return errno.EPERM
    try:
        end = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    except OSError as error:
        raise DiscoError(f"no connection to the agent on {path}: {error.strerror}") from error
    try:
        fault = _connect_within(end, path, timeout)
    except BaseException:
        end.close()
        raise
    if not fault:
        return end
    end.close()
    if fault == errno.EAGAIN:
        raise TimeoutExpired(
            f"the agent on {path} accepts no connections: no answer within {timeout:g} s"
        )
    return fault


def _words(fault: int) -> str:
    if fault == errno.EPERM:
        return "not trusted, because other users can access its directory"
    return os.strerror(fault).lower()
