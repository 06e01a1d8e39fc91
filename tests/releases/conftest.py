"""The code of the releases, from git."""

import fcntl
import functools

import pytest

from tests.releases.known import NoHistoryError, checkout
from tests.releases.running import Code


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
        return Code(root, release.version)

    return extract
