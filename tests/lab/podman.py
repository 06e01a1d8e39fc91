"""podman with its own network, mounts and storage, and one image, which needs no registry."""

import shutil
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path

from tests.agent.harness import scratch_directory
from tests.lab.waiting import DEADLINE, until
from tests.processes import Running, agent

PACKAGES = {"podman": "podman", "runc": "runc", "iptables": "iptables", "busybox": "busybox-static"}
IMAGE = "localhost/box"
SERVER = ("/bin/sh", "-c", "trap exit TERM; /bin/busybox httpd -f -p 80 -h / & wait")
# runc, because crun fails on hybrid control groups.
CONTAINERS = """[containers]
default_ulimits = []
log_driver = "k8s-file"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
"""
STORAGE = '[storage]\ndriver = "vfs"\nrunroot = "/run/storage"\ngraphroot = "/var/lib/storage"\n'
SET_UP = """set -e
ip link set lo up
for it in /run /var/lib /var/cache /dev/shm; do mount -t tmpfs tmpfs $it; done
mkdir -p /run/podman /run/image/bin; cd /run/image
cp "$(command -v busybox)" bin; ln -s busybox bin/sh; echo hello >index.html
tar -c . | podman import -q - "$0"
echo ready; exec sleep infinity"""


def missing():
    """Name all that is needed and not here."""
    return [f"{it} (package {package})" for it, package in PACKAGES.items() if not shutil.which(it)]


class Podman(ExitStack):
    """An engine that serves on `socket`. Leaving the block removes all its containers."""

    def __enter__(self):
        with ExitStack() as undo:
            self.directory = undo.enter_context(scratch_directory())
            self.socket = self.directory / "engine"
            self._environment = ["env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"]
            for name, text in (
                ("CONTAINERS_CONF", CONTAINERS),
                ("CONTAINERS_STORAGE_CONF", STORAGE),
            ):
                (self.directory / name).write_text(text)
                self._environment.append(f"{name}={self.directory / name}")
            private = ["unshare", "--net", "--mount", *self._environment]
            self._holder = undo.enter_context(Running([*private, "sh", "-c", SET_UP, IMAGE]))
            self._holder.line("^ready$")
            self._ids = []
            undo.callback(self._clear)
            self.push(undo.pop_all())
        return self

    def inside(self, *argv):
        """Return what runs a command with the engine's network and mounts."""
        return ["nsenter", "-t", str(self._holder.process.pid), "-n", "-m", "--wd=.", *argv]

    def __call__(self, *words, check=True):
        """Run `podman`, and return its output."""
        argv = self.inside(*self._environment, "podman", *words)
        done = subprocess.run(argv, capture_output=True, text=True, timeout=DEADLINE, check=False)
        assert done.returncode == 0 or not check, done.stderr
        return done.stdout.strip()

    def serve(self, path=None):
        """Start the API."""
        words = ["podman", "system", "service", "-t", "0", f"unix://{path or self.socket}"]
        self._api = self.enter_context(Running(self.inside(*self._environment, *words)))

    def stop_serving(self):
        self._api.signal(signal.SIGKILL)
        self._api.code()

    def run(self, name, *options):
        """Start a web server on port 80 of a container; return its pid."""
        # Its control group is below ours, so that our limits hold for it.
        own = ["-d", "--pull=never", "--cgroups=no-conmon", "--cgroup-parent=.", "--name", name]
        self._ids.append(self("run", *own, *options, IMAGE, *SERVER))
        return self.pid(name)

    def pid(self, name):
        return int(self("inspect", "-f", "{{.State.Pid}}", name))

    def agent(self, node, port, *flags):
        """Start an agent in the engine's network; its socket is NODE.sock in `directory`."""
        own = ["--config", "/dev/null", "--node", node, "--bind", f"127.0.0.1:{port}"]
        own += ["--socket", f"{self.directory}/{node}.sock"]
        own += ["--state-dir", f"{self.directory}/{node}"]
        started = self.enter_context(Running(self.inside(*agent(*own, *flags))))
        started.line("^ready ")
        started.socket = f"{self.directory}/{node}.sock"
        return started

    def _clear(self):
        self("rm", "--force", "--all", "--time", "0")
        mounts = Path(f"/proc/{self._holder.process.pid}/ns/mnt").readlink()
        until(lambda: _processes_in(mounts) == 1, "the end of podman's helpers")
        left = [it for key in self._ids for it in Path("/sys/fs/cgroup").glob(f"**/libpod-{key}")]
        assert left == []


def _processes_in(mounts):
    count = 0
    for link in Path("/proc").glob("[0-9]*/ns/mnt"):
        try:
            count += link.readlink() == mounts
        except OSError:
            continue
    return count
