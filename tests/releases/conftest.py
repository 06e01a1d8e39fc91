"""The code of the releases, from git."""

import fcntl
import functools

import pytest

from tests.releases.known import PREVIOUS, NoHistoryError, checkout
from tests.releases.running import Code

# The first releases need this function, which conda-forge's Python lacks.
PIDFD_OPEN = """
import ctypes, os
def pidfd_open(pid, flags=0):
    if (fd := ctypes.CDLL(None, use_errno=True).syscall(434, pid, flags)) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return fd
vars(os).setdefault("pidfd_open", pidfd_open)
"""


@pytest.fixture(scope="session")
def code_of(request, tmp_path_factory):
    """Return a function that extracts a release once for all workers, who share its bytecode."""
    own = tmp_path_factory.getbasetemp()
    directory = (own.parent if hasattr(request.config, "workerinput") else own) / "releases"
    directory.mkdir(mode=0o700, exist_ok=True)

    @functools.cache
    def extract(release):
        root = directory / release.commit
        with open(f"{root}.lock", "wb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            try:
                if not root.exists():
                    checkout(release, directory)
            except NoHistoryError as error:
                pytest.skip(str(error))
        if release == PREVIOUS:
            return Code(root, release.version, may_fork=True)
        return Code(root, release.version, PIDFD_OPEN)

    return extract
