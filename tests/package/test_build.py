"""Whole builds of the Debian package. tests/lab/test_service_package.py installs it."""

import filecmp
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from systemd.package.wheels import PYTHONS
from tests.package.building import build, copy_of_project, try_build, unpack

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]


def installed(program):
    return shutil.which(program) or pytest.skip(f"missing: {program}")


def interpreter(name):
    """Return the program itself: a version manager puts scripts on PATH, which may run nothing."""
    argv = [installed(name), "-c", "import sys; print(sys.executable)"]
    said = subprocess.run(argv, capture_output=True, text=True, check=False).stdout.strip()
    return Path(said).resolve() if said else pytest.skip(f"missing: {name}")


@pytest.fixture(scope="module")
def package(tmp_path_factory):
    installed("dpkg-deb")
    return build(copy_of_project(tmp_path_factory.mktemp("t")))


def test_two_builds_are_the_same_bytes(package, tmp_path):
    """The second has another directory, umask and time zone, and sources with other times."""
    clone = copy_of_project(tmp_path)
    for path in clone.rglob("*"):
        path.touch()
        path.chmod(path.stat().st_mode & 0o700)

    assert filecmp.cmp(build(clone, 0o077, TZ="XYZ-9"), package, shallow=False)


@pytest.mark.parametrize("name", ["requirements.txt", "build-requirements.txt"])
def test_a_wrong_hash_ends_the_build(tmp_path, name):
    installed("dpkg-deb")
    clone = copy_of_project(tmp_path)
    file = clone / "systemd/package" / name
    file.write_text(re.sub(r"(?<=sha256:)\w+(?=\n)", "0" * 64, file.read_text(), count=1))

    done = try_build(clone)

    assert done.returncode == 1
    assert "0" * 64 in done.stderr
    assert list(clone.rglob("*.deb")) == []


def test_lintian_finds_only_what_has_a_reason(package):
    """The reasons are in systemd/package/lintian-overrides. One without a finding fails, too."""
    argv = [
        installed("lintian"),
        "--allow-root",
        "--display-info",
        "--tag-display-limit=0",
        package,
    ]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)

    assert (done.returncode, re.findall(r"(?m)^[EWI]: .*", done.stdout)) == (0, [])


@pytest.mark.parametrize("version", PYTHONS)
def test_it_runs_with_each_python(package, tmp_path, version):
    """The files are only unpacked, with this Python in place of /usr/bin/python3."""
    python = interpreter(f"python{version}")
    root = unpack(package, tmp_path / "root")
    (root / "usr/bin/python3").symlink_to(python)
    settings = root / "usr/lib/discoagent/pyvenv.cfg"
    settings.write_text(settings.read_text().replace("/usr/bin", str(python.parent)))
    own = [root / "usr/lib/discoagent/bin/python", "-I"]
    libraries = "aiohttp._http_parser, grpclib.client, jinja2, msgpack._cmsgpack, re2"
    discoctl = [*own, root / "usr/bin/discoctl"]

    subprocess.run([*own, "-c", f"import {libraries}"], check=True)
    listed = subprocess.check_output([*discoctl, "dev", "2", "--", *discoctl, "members"], text=True)
    assert re.search(r"(?m)^dev-2 +alive ", listed)
