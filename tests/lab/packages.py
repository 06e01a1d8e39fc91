"""The Debian package for the lab: built once in a run, and installed only in a host's overlay."""

import contextlib
import fcntl
import os
import re
import subprocess

import pytest

from discoagent import __version__
from tests.lab import booted, netlab
from tests.lab.documented import CLONES, Documented, block
from tests.manual.documents import MANUAL, README
from tests.package.building import build, copy_of_project, unpack

INSTALL, SET_UP = block(README, "On your hosts", 1).split("\n", 1)
UPGRADE = block(MANUAL / "compatibility.md", "Upgrade")
SITE = "usr/lib/discoagent/site-packages"
# Python would take the former byte code for a file of the same size and time.
NEWER = re.sub(r"\d", "9", __version__)
# An image for containers forbids restarts. The hooks, index and resolver of the machine are no use.
AS_A_SERVER = f"""
rm -rf /usr/sbin/policy-rc.d /etc/apt/apt.conf.d/* /etc/apt/sources.list*
rm -f /etc/dpkg/dpkg.cfg.d/* /etc/resolv.conf /var/lib/man-db/auto-update
echo 'APT::Get::Assume-Yes "true";' > /etc/apt/apt.conf.d/yes
ip route add default via {netlab.NetLab.ipv4(254)}
"""


def built(tmp_path_factory):
    """Return a directory with the package in `first`, its files in `files`, and one in `newer`."""
    if lacking := netlab.missing() + booted.missing():
        pytest.skip(f"missing: {', '.join(lacking)}")
    base = tmp_path_factory.getbasetemp()
    directory = (base.parent if "PYTEST_XDIST_WORKER" in os.environ else base) / "packages"
    directory.mkdir(exist_ok=True)
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / "newer").exists():
            _build(directory)
    return directory


def _build(directory):
    package = build(copy_of_project(directory))
    package = package.parent.rename(directory / "first") / package.name
    files = unpack(package, directory / "files")
    for name in ("DEBIAN/control", f"{SITE}/discoagent/__init__.py"):
        subprocess.run(["sed", "-i", f"s/{__version__}/{NEWER}/", files / name], check=True)
        subprocess.run(["touch", "-r", files / "DEBIAN/postinst", files / name], check=True)
    (directory / "newer").mkdir()
    pack = ["dpkg-deb", "--root-owner-group", "-Znone", "--build", files, directory / "newer"]
    subprocess.run(pack, check=True, capture_output=True)
    directory.chmod(0o755)


@contextlib.contextmanager
def packaged_host(packages, lab, number=1):
    """Boot a host of a lab without discoagent; CLONES has the packages."""
    with Documented({}, binds=[f"{packages}:{CLONES}"], within=lab.command(number, [])) as host:
        host.do(AS_A_SERVER)
        yield host
