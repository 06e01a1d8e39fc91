"""`install-units` finds the installed programs, and warns if a unit could not run them.

The installations are below the `--root` of the test. `tests/lab/test_installing.py` compares the
warnings with what systemd does.
"""

import os
import pwd
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from discoagent.cli import programs
from tests.cli.ctl import Ask

VENV = "opt/discoagent"
SITE = "lib/python3/site-packages"


class Host:
    """A root directory in which this process seems to be installed."""

    def __init__(self, root: Path, ask: Ask, monkeypatch: pytest.MonkeyPatch) -> None:
        self.root, self.ask, self.patch = root, ask, monkeypatch

    def write(self, name: str, text: str = "") -> Path:
        """Make a file that all may read and run."""
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755)
        return path

    def install(self, prefix: str = VENV, python: str = "usr/bin/python3") -> None:
        """Lay out an installation as pip does, with a link to its interpreter."""
        self.write(f"{prefix}/bin/discoagent")
        self.write(f"{prefix}/pyvenv.cfg")
        self.write(f"{prefix}/{SITE}/library/__init__.py")
        self.write(f"{prefix}/{SITE}/discoagent-1.dist-info/METADATA", "Name: discoagent\n")
        self.write(f"{prefix}/{SITE}/discoagent-1.dist-info/RECORD", "../../../bin/discoagent,,\n")
        link = self.root / prefix / "bin/python"
        link.symlink_to(self.write(python))
        self.patch.syspath_prepend(self.root / prefix / SITE)
        self.patch.setattr(sys, "executable", str(link))
        self.patch.setattr(sys, "prefix", str(self.root / prefix))
        self.patch.setattr(os, "__file__", str(self.write("usr/lib/python3/os.py")))
        self.patch.setattr(programs, "LIBRARIES", ("library", "not_installed"))

    def warning(self, *options: str) -> str:
        """Install the units; return the warning, or nothing."""
        ran = self.ask("install-units", "--root", self.root, *options)
        assert ran.code == 0
        assert ("would not start" in ran.err) != ("next:" in ran.err)
        return ran.err if "would not start" in ran.err else ""

    def starts(self, program: str) -> bool:
        """Return whether the installed unit starts this program."""
        unit = self.root / "etc/systemd/system/discoagent.service"
        return f"\nExecStart={program}\n" in unit.read_text()


@pytest.fixture
def host(tmp_path: Path, ask: Ask, monkeypatch: pytest.MonkeyPatch) -> Iterator[Host]:
    """Return an empty host."""
    before = os.umask(0o022)
    (tmp_path / "root").mkdir()
    yield Host(tmp_path / "root", ask, monkeypatch)
    os.umask(before)


@pytest.mark.parametrize("prefix", [VENV, "srv/other"])
def test_the_unit_starts_the_installed_program(host: Host, prefix: str) -> None:
    """Wherever the installer has put it."""
    host.install(prefix)

    assert host.warning() == ""
    assert host.starts(f"/{prefix}/bin/discoagent")


def test_an_installation_without_a_record(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    """The agent is beside the `discoctl` that runs, to which a link may lead."""
    host.install()
    (host.root / VENV / SITE / "discoagent-1.dist-info/RECORD").unlink()
    (host.root / "discoctl").symlink_to(host.write(f"{VENV}/bin/discoctl"))
    monkeypatch.setattr(sys, "argv", [str(host.root / "discoctl")])

    assert host.warning() == ""
    assert host.starts(f"/{VENV}/bin/discoagent")


@pytest.mark.parametrize(
    ("prefix", "python", "named"),
    [
        ("home/eve/.local", "usr/bin/python3", "no access to /home/eve/.local/bin/discoagent "),
        (VENV, "root/.local/bin/python3", "no access to /root/.local/bin/python3 "),
        ("opt/my apps", "usr/bin/python3", "cannot name /opt/my apps/bin, because of the ' '"),
    ],
)
def test_a_place_that_the_unit_cannot_use(host: Host, prefix: str, python: str, named: str) -> None:
    """The warning names it."""
    host.install(prefix, python)

    assert named in host.warning()
    assert host.starts(f"/{prefix}/bin/discoagent")


@pytest.mark.parametrize(
    ("path", "mode"),
    [
        (VENV, 0o750),
        (f"{VENV}/bin/discoagent", 0o751),
        (f"{VENV}/pyvenv.cfg", 0o640),
        (f"{VENV}/{SITE}", 0o751),
        (f"{VENV}/{SITE}/library/__init__.py", 0o640),
        ("usr/bin/python3", 0o754),
        ("usr/lib/python3", 0o700),
    ],
)
def test_a_mode_that_excludes_the_agent(host: Host, path: str, mode: int) -> None:
    """The warning names the file and its mode."""
    host.install()
    (host.root / path).chmod(mode)

    assert f"cannot use /{path}, whose mode {mode:o} excludes the user" in host.warning()


def test_a_missing_file(host: Host) -> None:
    """The warning names it."""
    host.install()
    (host.root / "usr/bin/python3").unlink()

    assert f"cannot use /{VENV}/bin/python, which cannot be opened" in host.warning()


def test_an_installation_of_the_agent_alone(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    """If only the agent's user may enter it, the warning is for a door, which has another user."""
    account = ("discoagent", "x", os.geteuid(), os.getegid(), "", "/", "/bin/false")
    users = {"discoagent": pwd.struct_passwd(account)}
    monkeypatch.setattr(pwd, "getpwnam", users.__getitem__)
    host.install()
    (host.root / VENV).chmod(0o700)

    assert host.warning() == ""
    assert "discoagent-dns would not start" in host.warning("--door", "dns")
