"""The code of an earlier commit, so that a benchmark can measure it in the same run."""

import compileall
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from tests.agent.harness import scratch_directory
from tests.releases.known import RELEASES, Release, checkout
from tests.releases.running import TODAY, Code

BASELINE = next(it for it in RELEASES if it.version == "0.5.0")


@contextmanager
def baseline(commit: str = BASELINE.commit) -> Iterator[Code]:
    """Yield the code of a commit, compiled as an installation is. Raises NoHistoryError."""
    with scratch_directory() as directory:
        root = checkout(Release(commit, ""), directory)
        compileall.compile_dir(root / "discoagent", quiet=1)
        ask = [sys.executable, "-P", "-c", "import discoagent; print(discoagent.__version__)"]
        yield Code(root, Code(root, "").run(ask).strip())


def codes(*, with_baseline: bool) -> Iterator[Code]:
    """Yield today's code, and then that of 0.5.0 if it is wanted."""
    yield TODAY
    if with_baseline:
        with baseline() as earlier:
            yield earlier
