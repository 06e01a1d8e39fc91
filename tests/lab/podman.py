"""podman with its own network, mounts and storage."""

from pathlib import Path

from tests.lab.engine import SYSTEM_PATH, Engine, Inside, lacking
from tests.lab.waiting import until

PACKAGES = {"podman": "podman", "runc": "runc", "iptables": "iptables", "busybox": "busybox-static"}
# runc, because crun fails on hybrid control groups.
CONTAINERS = """[containers]
cgroups = "no-conmon"
default_ulimits = []
log_driver = "k8s-file"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
exit_command_delay = 5  # or each `exec` by the API leaves a process for 300 s
events_logger = "file"
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
"""
STORAGE = '[storage]\ndriver = "{}"\nrunroot = "/run/storage"\ngraphroot = "/var/lib/storage"\n'


def missing():
    """Name all that is needed and not here."""
    return lacking(PACKAGES)


class Podman(Engine):
    """podman as root. Its client works without the API."""

    run_options = ("--cgroups=no-conmon",)
    driver = "vfs"

    def set_up(self):
        self.client = ["env", "-i", f"PATH={SYSTEM_PATH}"]
        storage = STORAGE.format(self.driver)
        for name, text in (("CONTAINERS_CONF", CONTAINERS), ("CONTAINERS_STORAGE_CONF", storage)):
            (self.directory / name).write_text(text)
            self.client.append(f"{name}={self.directory / name}")
        self.client.append("podman")
        self._apis = []

    def serve(self, path=None):
        """Start the API."""
        words = ["system", "service", "-t", "0", f"unix://{path or self.socket}"]
        self._apis.append(Inside(self, [*self.client, *words]))

    def stop_serving(self):
        while self._apis:
            self._apis.pop().kill()

    def probe(self, name):
        """Run the HEALTHCHECK of a container, which without systemd no timer does."""
        self("healthcheck", "run", name, check=False)

    def remove_all(self):
        """Remove the containers, and end the API."""
        self.stop_serving()
        self("rm", "--force", "--all", "--time", "0")
        mounts = Path(f"/proc/{self.holder}/ns/mnt").readlink()
        # The shell that holds the namespaces stays, with its `cat`.
        until(lambda: _processes_in(mounts) == 2, "the end of podman's helpers")


def _processes_in(mounts):
    count = 0
    for link in Path("/proc").glob("[0-9]*/ns/mnt"):
        try:
            count += link.readlink() == mounts
        except OSError:
            continue
    return count
