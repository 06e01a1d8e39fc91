"""The code of the last release, so that a benchmark can measure it in the same run."""

import compileall
from collections.abc import Iterator
from contextlib import contextmanager

from tests.agent.harness import scratch_directory
from tests.releases.known import RELEASES, checkout
from tests.releases.running import TODAY, Code

BASELINE = next(it for it in RELEASES if it.version == "0.5.0")


@contextmanager
def baseline() -> Iterator[Code]:
    """Yield the code of 0.5.0, compiled as an installation is. Raises NoHistoryError."""
    with scratch_directory() as directory:
        root = checkout(BASELINE, directory)
        compileall.compile_dir(root / "discoagent", quiet=1)
        yield Code(root, BASELINE.version)


def codes(*, with_baseline: bool) -> Iterator[Code]:
    """Yield today's code, and then that of 0.5.0 if it is wanted."""
    yield TODAY
    if with_baseline:
        with baseline() as earlier:
            yield earlier
