"""Builds of the Debian package by the README's command. They need a package index."""

import os
import shutil
import subprocess

from tests.house.project import ROOT
from tests.lab.documented import block
from tests.manual.documents import README

BUILD = block(README, "On your hosts", 0)
EPOCH = "1700000000"
SECONDS_MAX = 600


def copy_of_project(directory):
    """Return a copy of the sources, without git."""
    ignored = shutil.ignore_patterns(".*", "__pycache__", "dist", "tests")
    return shutil.copytree(ROOT, directory / "clone", ignore=ignored)


def environment_with_index():
    """conftest.py turns the resolver off for `doctor`, but pip and apt must find their index."""
    return {name: it for name, it in os.environ.items() if name != "RES_OPTIONS"}


def try_build(clone, umask=0o022, **variables):
    """Run the command in a copy of the project; return how it ended."""
    return subprocess.run(
        ["sh", "-ec", BUILD],
        cwd=clone,
        env={**environment_with_index(), "SOURCE_DATE_EPOCH": EPOCH, **variables},
        umask=umask,
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        check=False,
    )


def build(clone, umask=0o022, **variables):
    """Return the package of a copy of the project."""
    done = try_build(clone, umask, **variables)
    assert done.returncode == 0, done.stderr
    return clone / done.stdout.strip()


def unpack(package, directory):
    """Return a directory with the files of a package, and its control files in DEBIAN."""
    subprocess.run(["dpkg-deb", "--raw-extract", package, directory], check=True)
    return directory
