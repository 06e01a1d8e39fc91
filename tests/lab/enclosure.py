"""A host for programs that take a whole machine for theirs, such as dockerd and the kubelet.

    with Enclosure() as host:
        host.execute("ip", "address", "add", "10.0.0.5", "dev", "lo")

It has its own network, mounts, pids, host name and control groups. Its groups are below ours, so
our limits hold for it. The root, /sys and the kernel's settings are read-only, except for those of
its network. /run, /var/lib, /var/log and /var/cache are empty, and /tmp is the machine's.
`Beside` and `Inside` of `engine.py` take it in place of an engine.
"""

import os
import socket
import stat
import subprocess
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.lab.engine import SYSTEM_PATH
from tests.lab.waiting import DEADLINE, until
from tests.processes import Running

GROUPS = Path("/sys/fs/cgroup")
JOIN = 'for it in $0; do echo $$ >"$it/cgroup.procs" || exit; done; exec "$@"'
SPACES = ("--net", "--mount", "--pid", "--uts", "--ipc", "--cgroup")
# While the shell waits, it reaps orphans. Its end kills all processes of the host.
SET_UP = """set -e
hostname "$0"; ip link set lo up
for it in /run /var/lib /var/log /var/cache /dev/shm; do mount -t tmpfs -o mode=755 tmpfs $it; done
for it in /tmp /proc/sys /proc/sys/net; do mount --rbind $it $it; done
umount --lazy /sys; mount -t sysfs sysfs /sys; mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
{hierarchies}
mkfifo /run/kmsg; mount --bind /run/kmsg /dev/kmsg
exec 3<>/run/kmsg # without a writer, the kubelet would wait to open it
for it in / /sys /proc/sys; do mount -o remount,bind,ro $it; done
mount --make-rshared /
echo ready; cat; exit"""
# The kernel changes these by itself, or does some work when they are read.
NO_SETTINGS = {"ns_last_pid", "perf_event_max_sample_rate", "stat_refresh"}


class Enclosure(ExitStack):
    """Leaving the block ends all its processes, and fails if the machine's settings differ."""

    has_own_pids = True

    def __init__(self, name="node"):
        super().__init__()
        self.name = name

    def __enter__(self):
        with ExitStack() as undo:
            undo.push(super().__exit__)
            self.callback(_check_unchanged, machine_settings())
            self.groups, mounts = [], []
            for own, mount in _hierarchies():
                self.groups.append(self._make_group(own))
                mounts.append(mount)
            self._join = ["sh", "-c", JOIN, " ".join(map(str, self.groups))]
            argv = [*self._join, "unshare", *SPACES, "--mount-proc", "--kill-child"]
            argv += ["env", "-i", f"PATH={SYSTEM_PATH}"]
            script = SET_UP.format(hierarchies="\n".join(mounts))
            outer = Running([*argv, "sh", "-c", script, self.name], stdin=subprocess.PIPE)
            self.enter_context(outer).line("^ready$")
            self.callback(outer.code)
            self.callback(outer.process.stdin.close)
            pid = outer.process.pid
            self.holder = int(Path(f"/proc/{pid}/task/{pid}/children").read_text())
            undo.pop_all()
        return self

    def _make_group(self, parent):
        group = Path(tempfile.mkdtemp(prefix="discoagent-lab-", dir=parent))
        self.callback(until, lambda: _remove(group), f"the removal of {group}")
        group.chmod(0o755)
        for name in ("cpuset.cpus", "cpuset.mems"):  # a new cpuset of version 1 admits no process
            if (group / name).exists() and (parent / name).exists():
                (group / name).write_text((parent / name).read_text())
        return group

    def inside(self, *argv):
        """Return what runs a command in the host, without the right to load modules."""
        enter = ["nsenter", "-t", str(self.holder), *SPACES, f"--wdns={Path.cwd()}"]
        return [*self._join, *enter, "setpriv", "--bounding-set=-sys_module,-sys_time", *argv]

    def execute(self, *argv, check=True, timeout=DEADLINE):
        """Run a command in the host, and return its output."""
        done = subprocess.run(
            self.inside(*argv), capture_output=True, text=True, timeout=timeout, check=False
        )
        assert done.returncode == 0 or not check, f"{argv}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()

    def path(self, path):
        """Return where the machine sees a path of the host."""
        return Path(f"/proc/{self.holder}/root{path}")

    def pretend(self, setting, value):
        """Let the host read this value for a setting of the kernel, such as `vm.swappiness`."""
        self.path(f"/run/{setting}").write_text(f"{value}\n")
        self.execute("mount", "--bind", f"/run/{setting}", f"/proc/sys/{setting.replace('.', '/')}")


def machine_settings():
    """Return the machine's mounts, its links, and all that can be set in /proc/sys."""
    mounts = Path("/proc/self/mounts").read_text().splitlines()
    # Another test may be making a base image in /tmp, with mounts of its own.
    found = {"mounts": [it for it in mounts if " /tmp/" not in it], "links": socket.if_nameindex()}
    for file in Path("/proc/sys").rglob("*"):
        with suppress(OSError):  # some can only be written
            if file.name not in NO_SETTINGS and file.stat().st_mode & stat.S_IWUSR:
                found[str(file)] = file.read_text()
    return found


def _check_unchanged(before):
    now = machine_settings()
    changed = {it: (was, now.get(it)) for it, was in before.items() if now.get(it) != was}
    assert not changed, f"settings of the machine have changed: {changed}"


def _hierarchies():
    """Yield our control group in each hierarchy, and the command that mounts that hierarchy."""
    mounts = [it.split()[1:4] for it in Path("/proc/self/mounts").read_text().splitlines()]
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, own = line.split(":", 2)
        wanted = "cgroup" if controllers else "cgroup2"
        for place, kind, options in mounts:
            fits = kind == wanted and set(controllers.split(",")) <= {"", *options.split(",")}
            if fits and Path(place).is_relative_to(GROUPS):
                yield Path(place + own), f"mount --mkdir -t {kind} -o {options} {kind} {place}"


def _remove(group):
    """Try to remove a control group and those in it; it is busy until its processes are gone."""
    with suppress(OSError):
        for path, _, _ in os.walk(group, topdown=False):
            os.rmdir(path)
    return not group.exists()
