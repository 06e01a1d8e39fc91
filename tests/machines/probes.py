"""Probes for what this machine offers, so that a skip can name what is missing."""

import functools
import grp
import math
import os
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

# The bits of capabilities(7) that tests name in the mark `root`.
CAPABILITIES = {"CAP_DAC_READ_SEARCH": 2, "CAP_SYS_PTRACE": 19, "CAP_MKNOD": 27}
UNSHARE_FLAGS = {
    "namespaces": ("--net", "--pid", "--fork", "--mount-proc"),
    "user namespaces": ("--map-user=1234",),
}
LAST_PID = Path("/proc/sys/kernel/ns_last_pid")


def _has_ipv6():
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not _has_ipv6(), reason="missing: the address ::1")
IPV6_LOOPBACK = pytest.param("::1", marks=needs_ipv6)


def own_group():
    """Return the entry of this process's group, or skip the test."""
    try:
        return grp.getgrgid(os.getegid())
    except KeyError:
        pytest.skip(f"missing: a name for gid {os.getegid()}")


def require_root(*privileges):
    """Skip the test unless it can act as any user, and has these privileges.

    Each is one of the `CAPABILITIES`, `namespaces`, `user namespaces` or `ns_last_pid`.
    """
    for privilege in ("root", *privileges):
        if lacking := _lacking(privilege):
            pytest.skip(f"missing: {lacking}")


@functools.cache
def _lacking(privilege):
    if privilege == "root":
        if os.geteuid() != 0:
            return "root"
        return None if _works("true", user=65_534, group=65_534) else "the right to change the uid"
    if privilege in UNSHARE_FLAGS:  # seccomp or AppArmor may forbid them despite CAP_SYS_ADMIN
        works = _works("unshare", *UNSHARE_FLAGS[privilege], "true")
        return None if works else f"unshare, or the right to create {privilege}"
    if privilege == "ns_last_pid":  # its mode allows more than the kernel does
        try:
            LAST_PID.write_text(LAST_PID.read_text())
        except OSError:
            return f"the right to write {LAST_PID}"
        return None
    effective = Path("/proc/self/status").read_text().split("CapEff:")[1].split()[0]
    return None if int(effective, 16) >> CAPABILITIES[privilege] & 1 else privilege


def _works(*argv, **options):
    try:
        return subprocess.run(argv, capture_output=True, check=False, **options).returncode == 0
    except OSError:
        return False


def usable_cores(root=Path("/")):
    """Return the cores that the affinity and the CPU quotas of this process allow, rounded up."""
    cores = len(os.sched_getaffinity(0))
    for files in _quota_files(root):
        with suppress(OSError, ValueError):  # no such controller, or the quota is `max`
            quota, period = map(int, " ".join(it.read_text() for it in files).split())
            if quota > 0:
                cores = min(cores, math.ceil(quota / period))
    return cores


def _quota_files(root):
    """Yield the files with quota and period, for this process's cgroups and their ancestors."""
    listing, mounts = root / "proc/self/cgroup", root / "sys/fs/cgroup"
    for line in listing.read_text().splitlines() if listing.exists() else ():
        _, controllers, path = line.split(":", 2)
        own = Path(path.lstrip("/"))
        for group in (own, *own.parents):
            if not controllers:
                yield [mounts / group / "cpu.max"]
            elif "cpu" in controllers.split(","):
                yield [mounts / "cpu" / group / f"cpu.cfs_{it}_us" for it in ("quota", "period")]
