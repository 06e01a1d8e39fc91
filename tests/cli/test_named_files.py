"""All commands treat the files that a user names alike."""

import os
import re
import stat
from pathlib import Path

import pytest

from tests.agent.harness import scratch_directory
from tests.agent.users import STRANGER, as_user

pytestmark = [pytest.mark.thorough, pytest.mark.usefixtures("disco")]
REPLACING = ("render t.j2 {} --once", "dashboard --out {}", "sd prometheus --file {}")
ALL = (*REPLACING, "keygen {}", "bundle {}", "keys install {}")


@pytest.fixture(autouse=True)
def here(monkeypatch):
    """Work in a directory that all users may enter, with a template."""
    with scratch_directory() as directory, monkeypatch.context() as patch:
        directory.chmod(0o755)
        (directory / "t.j2").write_text("text\n")
        patch.chdir(directory)
        yield directory


@pytest.mark.parametrize(
    ("command", "path"),
    [
        *((command, path) for command in ALL for path in ("none/x", "dir", "t.j2/x")),
        ("init {}", "dir"),
        ("init {}", "t.j2/x"),
        ("dashboard --out {}", "none/"),
        ("install-units --root {}", "t.j2/x"),
    ],
)
def test_a_wrong_path(ask, here, command, path):
    """The error is one line with the user's path, and nothing is left behind."""
    (here / "dir").mkdir()
    ran = ask(*command.format(path).split())

    assert (ran.code, ran.err.count("\n")) == (2, 1)
    assert path in ran.err
    assert "Errno" not in ran.err
    assert ".new" not in ran.err
    assert sorted(it.name for it in here.rglob("*")) == ["dir", "t.j2"]


@pytest.mark.root
@pytest.mark.parametrize("command", [*ALL, "init {}"])
@pytest.mark.usefixtures("agent")
def test_a_missing_permission(ask, here, command):
    """The error names the place."""
    (here / "dir").mkdir(mode=0o700)
    ask(*command.format("dir").split())  # loads what the other user may be unable to read
    socket = Path(os.environ["DISCO_SOCKET"])
    socket.parent.chmod(0o755)
    socket.chmod(0o666)
    ran = as_user(STRANGER, lambda: ask(*command.format("dir/x").split()))

    assert ran.code == 4
    assert re.search(r"dir/\S+.* permission denied", ran.err)


@pytest.mark.root
@pytest.mark.parametrize("path", ["null", "link"])
@pytest.mark.parametrize("command", [*REPLACING, "init {}", "watch --count 0 --save-token {}"])
def test_a_device_stays(ask, here, command, path, request):
    """People name the null device to see what a command does."""
    os.mknod("null", stat.S_IFCHR | 0o666, os.makedev(1, 3))
    (here / "link").symlink_to("null")
    if command.startswith("sd"):
        request.getfixturevalue("present_in_time")
        command += " --timeout 50ms"
    ran = ask(*command.format(path).split())

    assert ran.code == (124 if "--timeout" in command else 0)
    assert (here / "null").is_char_device()
    assert (here / "link").is_symlink()
