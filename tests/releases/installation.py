"""An installed release whose files can be replaced with today's while its programs run."""

import shutil
from pathlib import Path

from tests.releases.known import ROOT
from tests.releases.running import TODAY, Code

# Logs the real path of each module that a process executes, and of the dashboard's files.
SITECUSTOMIZE = """
import os, sys

HERE = os.path.dirname(__file__)

def log(event, arguments):
    if event == "exec":
        path = getattr(arguments[0], "co_filename", "")
    elif event == "open" and str(arguments[0]).endswith((".html", ".css", ".js")):
        path = str(arguments[0])
    else:
        return
    if path.startswith(f"{HERE}/discoagent/"):
        with open(f"{HERE}/{os.getpid()}.loaded", "a", encoding="utf-8") as file:
            file.write(f"{os.path.realpath(path)}\\n")

sys.addaudithook(log)
"""


class Installation:
    """`code` runs the release until `upgrade`. Module names omit the prefix `discoagent.`."""

    def __init__(self, directory, release):
        directory.mkdir()
        self._old, self._new = release.root.resolve() / "discoagent", ROOT / "discoagent"
        self._link = directory / "discoagent"
        self._link.symlink_to(self._old)
        shutil.copy(release.root / "pyproject.toml", directory)
        (directory / "sitecustomize.py").write_text(SITECUSTOMIZE, encoding="ascii")
        self.code = Code(directory, release.version)

    def upgrade(self):
        """Replace all files atomically."""
        link = self._link.with_name("next")
        link.symlink_to(self._new)
        link.replace(self._link)

    def old(self, pid):
        """Return the modules that a process has loaded from the release."""
        return set(self._loaded(pid, self._old))

    def new(self, pid):
        """Return the modules that a process has loaded from today's files."""
        return set(self._loaded(pid, self._new))

    def _loaded(self, pid, package):
        lines = self._link.with_name(f"{pid}.loaded").read_text(encoding="utf-8").splitlines()
        paths = (it for it in map(Path, lines) if it.is_relative_to(package))
        return {_name(it.relative_to(package)): it for it in paths}


class BreakingInstallation(Installation):
    """`code` runs today's files until `upgrade` replaces them with those of `raising_package`."""

    def __init__(self, directory, raising):
        super().__init__(directory, TODAY)
        self._new = raising.resolve()

    def check_untouched(self):
        """Check that no process has tried an import, even one whose error it has caught."""
        for log in self._link.parent.glob("*.loaded"):
            assert not self.new(log.stem)


def raising_package(directory):
    """Fill a directory with modules that have our names, and raise when they are imported."""
    for path in (ROOT / "discoagent").rglob("*.py"):
        copy = directory / path.relative_to(ROOT / "discoagent")
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text("raise RuntimeError(f'{__name__} was imported late')\n")
    killer = "agent/health/group_killer.py"  # a program of its own, which stays fixed
    shutil.copy(ROOT / "discoagent" / killer, directory / killer)
    return directory


def _name(path):
    return ".".join(path.parts).removesuffix(".py").removesuffix(".__init__")
