"""The directory of temporary agents."""

import contextlib
import fcntl
import os
import shutil
import stat
import tempfile
from pathlib import Path

from discoagent.api.socket_path import PATH_BYTES_MAX

PREFIX = "discoagent-dev-"
LOCK = "lock"
FALLBACK = "/tmp"  # noqa: S108 - by mkdtemp; where the temporary directory's path is too long


class Scratch:
    """A directory for sockets, logs and states, removed by `close`.

    A lock in it shows that its process runs. If the process was killed, the next one removes the
    directory.
    """

    def __init__(self, longest: str) -> None:
        """Create the directory under a path that is short enough for a socket named `longest`."""
        for place in {tempfile.gettempdir(), FALLBACK}:
            _sweep(Path(place))
        self.path = _made(longest)
        # The lock gets its name once it is held, or another process would remove the directory.
        new = self.path / f"{LOCK}.new"
        try:
            self._lock = os.open(new, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600)
        except OSError:
            self.path.rmdir()  # no other process removes a directory without a lock
            raise
        fcntl.flock(self._lock, fcntl.LOCK_EX)
        new.rename(self.path / LOCK)

    def close(self) -> None:
        """Remove the directory, and release the lock last."""
        shutil.rmtree(self.path, ignore_errors=True)
        os.close(self._lock)


def _made(longest: str) -> Path:
    directory = tempfile.mkdtemp(prefix=PREFIX)
    if len(os.fsencode(directory)) + len(f"/{longest}") > PATH_BYTES_MAX:
        Path(directory).rmdir()
        directory = tempfile.mkdtemp(prefix=PREFIX, dir=FALLBACK)
    return Path(directory)


def _sweep(place: Path) -> None:
    """Remove the directories of killed processes; one without a lock is still being created."""
    with contextlib.suppress(OSError):
        for directory in place.glob(f"{PREFIX}*"):
            with contextlib.suppress(OSError):
                _remove_if_left(directory)


def _remove_if_left(directory: Path) -> None:
    found = directory.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid():
        return
    lock = os.open(directory / LOCK, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        shutil.rmtree(directory)
    finally:
        os.close(lock)
