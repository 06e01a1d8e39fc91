"""The code of an earlier commit, so that a benchmark can measure it in the same run."""

import compileall
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from tests.agent.harness import scratch_directory
from tests.releases.known import Release, checkout
from tests.releases.running import TODAY, Code


@contextmanager
def baseline(commit: str) -> Iterator[Code]:
    """Yield the code of a commit, compiled as an installation is. Raises NoHistoryError."""
    with scratch_directory() as directory:
        root = checkout(Release(commit, ""), directory)
        compileall.compile_dir(root / "discoagent", quiet=1)
        ask = [sys.executable, "-P", "-c", "import discoagent; print(discoagent.__version__)"]
        yield Code(root, Code(root, "").run(ask).strip())


@contextmanager
def codes(commit: str | None) -> Iterator[list[Code]]:
    """Yield today's code, followed by that of a commit if one is given."""
    with nullcontext() if commit is None else baseline(commit) as earlier:
        yield [TODAY] if earlier is None else [TODAY, earlier]
