"""pip replaces the latest release with today's code, from a wheel and from a git URL."""

import shutil
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import pytest

from discoagent import __version__
from tests.processes import clean_environment
from tests.releases.known import PREVIOUS, ROOT

pytestmark = pytest.mark.releases


def run(*argv, cwd):
    environment = {name: it for name, it in clean_environment().items() if name != "PYTHONPATH"}
    done = subprocess.run(
        argv, cwd=cwd, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def new_environment(directory):
    """Make a venv with links to all our packages but discoagent, so that pip needs no index."""
    venv.create(directory, symlinks=True)
    (packages,) = directory.glob("lib/*/site-packages")
    for path in Path(sysconfig.get_path("purelib")).iterdir():
        if "discoagent" not in path.name and path.name != "__pycache__":
            (packages / path.name).symlink_to(path)
    return packages


def wheel(source, directory):
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", directory, cwd=source)
    return next(directory.glob("*.whl"))


def git_url(source, directory):
    """Commit the files as they are, which the project's own HEAD may not have yet."""
    shutil.copytree(source, directory, ignore=shutil.ignore_patterns(".*", "__pycache__", "tests"))
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.test"]
    for words in (["init"], ["add", "."], ["commit", "--no-gpg-sign", "-m", "today"]):
        run(*git, *words, cwd=directory)
    return f"git+{directory.as_uri()}"


@pytest.mark.release_only("git_url")
@pytest.mark.parametrize("package", [wheel, git_url])
def test_it_replaces_the_latest_release(code_of, tmp_path, package):
    release = code_of(PREVIOUS)
    packages, programs = new_environment(tmp_path / "venv"), tmp_path / "venv" / "bin"
    install = [programs / "python", "-m", "pip", "install", "--no-index", "--no-build-isolation"]
    install.append("--no-compile")
    discoctl = programs / "discoctl"
    run(*install, wheel(release.root, tmp_path / "release"), cwd=tmp_path)
    assert release.version in run(discoctl, "--version", cwd=tmp_path)

    run(*install, "-U", package(ROOT, tmp_path / "today"), cwd=tmp_path)

    members = run(discoctl, "dev", "2", "--", discoctl, "members", cwd=tmp_path)
    assert members.count(f" {__version__}\n") == 2
    assert [it.name for it in packages.glob("discoagent-*")] == [
        f"discoagent-{__version__}.dist-info"
    ]
