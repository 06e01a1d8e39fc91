"""The packages for the lab: built once in a run, and installed only in a host's overlay."""

import contextlib
import fcntl
import os
import re
import shutil
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from discoagent import __version__
from tests.lab import booted, netlab
from tests.lab.documented import CLONES, Documented, block
from tests.manual.documents import MANUAL, README
from tests.package.building import (
    SYSTEM_PATH,
    build,
    copy_of_project,
    environment_with_index,
    unpack,
)

INSTALL, SET_UP = block(README, "On your hosts", 1).split("\n", 1)
INSTALL_RPM = block(MANUAL / "operating.md", "Install on RHEL")
UPGRADE = block(MANUAL / "compatibility.md", "Upgrade")
NEEDRESTART = "/etc/needrestart"
SITE = "usr/lib/discoagent/site-packages"
NEWER = re.sub(r"\d", "9", __version__)
# An image for containers forbids restarts. The hooks, index and resolver of the machine are no use.
AS_A_SERVER = f"""
rm -rf /usr/sbin/policy-rc.d /etc/apt/apt.conf.d/* /etc/apt/sources.list*
rm -f /etc/dpkg/dpkg.cfg.d/* /etc/resolv.conf /var/lib/man-db/auto-update
echo 'APT::Get::Assume-Yes "true";' > /etc/apt/apt.conf.d/yes
ip route add default via {netlab.NetLab.ipv4(254)}
"""
# rpm knows nothing of Debian's files, so one package declares them. rpm itself names the libraries.
AS_RHEL = """
libraries=$(ldconfig -p | grep -oE '/.*/lib(c|gcc_s|stdc[+]{2})[.]so[.][0-9]+$' | xargs realpath)
{
  printf '%s\\n' 'Name: system' 'Version: 9' 'Release: 1' 'Summary: The host' 'License: MIT'
  echo 'Provides: /bin/sh grep sed systemd system-release(releasever) = 9'
  /usr/lib/rpm/elfdeps --provides $libraries | sed 's/^/Provides: /'
  printf '%s\\n' %description %files
} > system.spec
rpmbuild --quiet -bb system.spec
rpm --install rpmbuild/RPMS/*/system-*.rpm
printf '[main]\\nassumeyes=1\\n' > /etc/dnf/dnf.conf
rm /usr/bin/deb-systemd-invoke
"""


def built(tmp_path_factory):
    """Return a directory with the packages in `first` and `newer`, and the .deb's `files`."""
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
    first, newer = (copy_of_project(directory / "sources" / it) for it in ("first", "newer"))
    module = newer / "discoagent/__init__.py"
    module.write_text(module.read_text().replace(__version__, NEWER))
    with ThreadPoolExecutor() as threads:
        builds = [threads.submit(build, first, PATH=SYSTEM_PATH), threads.submit(build, newer)]
    unpack(builds[0].result(), directory / "files")
    for name, done in zip(("first", "newer"), builds, strict=True):
        done.result().parent.rename(directory / name)
    directory.chmod(0o755)


def download(archives, *names):
    """Put packages into a directory, with the dependencies that the machine lacks."""
    fetch = ["apt-get", "install", "-qq", "--download-only", "--reinstall", *names]
    fetch += ["--no-install-recommends", f"-oDir::Cache::archives={archives}"]
    fetch.append("-oDebug::NoLocking=1")  # other tests may be downloading, too
    (archives / "partial").mkdir(parents=True)
    subprocess.run(fetch, check=True, env=environment_with_index())
    return archives


def unpack_in(host, archives):
    """Lay the files of downloaded packages over a host's root, and run none of their scripts."""
    for package in archives.glob("*.deb"):
        files = subprocess.check_output(["dpkg-deb", "--fsys-tarfile", package])
        tar = host.command("tar", "-xC/", "--keep-directory-symlink")
        subprocess.run(tar, input=files, check=True)
    host.check("systemctl", "daemon-reload")


def add_debian_packages(host, *names):
    """Install packages of the machine's index in a host, which has no index."""
    shutil.move(download(Path(tempfile.mkdtemp()), *names), host.path("/run/archives"))
    install = "dpkg --install --force-confmiss --force-unsafe-io /run/archives/*.deb"
    host.do(f"DEBIAN_FRONTEND=noninteractive {install}; rm -r /run/archives")


def add_needrestart(host):
    """Let it restart services after each run of apt without asking, as on Ubuntu's servers."""
    add_debian_packages(host, "needrestart")
    host.write(f"{NEEDRESTART}/conf.d/automatic.conf", "$nrconf{restart} = 'a';\n")


def add_dnf(host):
    """Give a host the package manager of RHEL, and take Debian's wrapper of systemctl."""
    add_debian_packages(host, "dnf", "rpm")
    host.do(AS_RHEL, "/run")


@contextlib.contextmanager
def packaged_host(packages, lab, number=1, binds=()):
    """Boot a host of a lab without discoagent; CLONES has the packages."""
    with Documented(
        {}, binds=[f"{packages}:{CLONES}", *binds], within=lab.command(number, [])
    ) as host:
        host.do(AS_A_SERVER)
        yield host


def configure(host):
    """Run the last step of an upgrade alone."""
    return host.do(f"/var/lib/dpkg/info/discoagent.postinst configure {__version__}-1")
