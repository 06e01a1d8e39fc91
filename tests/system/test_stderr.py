"""The log on stderr, if its reader or its disk fails."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from discoagent.system.stderr import Stderr


def closed_pipe() -> int:
    """Return the end of a pipe that nothing reads any more."""
    reader, writer = os.pipe()
    os.close(reader)
    return writer


@pytest.mark.parametrize(
    "broken", [lambda: os.open("/dev/full", os.O_WRONLY), closed_pipe], ids=["full disk", "pipe"]
)
def test_lines_that_cannot_be_written(
    broken: Callable[[], int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They are dropped, which ends no program, and are counted once there is room again."""
    log = Stderr()
    with os.fdopen(broken(), "w") as stream:
        monkeypatch.setattr("sys.stderr", stream)
        log.write("one\n")
        log.write("two\n")
    with (tmp_path / "log").open("w") as stream:
        monkeypatch.setattr("sys.stderr", stream)
        log.write("three\n")

    first, last = (tmp_path / "log").read_text().splitlines()
    assert first.startswith("2 earlier lines are missing")
    assert last == "three"
