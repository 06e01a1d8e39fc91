"""Docker with its own network, mounts, pids and storage. README.md says how to get it."""

import json
import shutil
import socket
from pathlib import Path

from tests.lab.engine import SYSTEM_PATH, Engine, Inside, lacking
from tests.lab.waiting import DEADLINE, until, watched

PACKAGES = {
    "dockerd": "docker.io",
    "containerd": "containerd",
    "runc": "runc",
    "busybox": "busybox-static",
}
CONTAINERD_SOCKET = "/run/containerd/containerd.sock"
# The plugin `opt` would write to /opt.
CONTAINERD = """version = 2
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
"""
DOCKERD = {
    "containerd": CONTAINERD_SOCKET,
    "storage-driver": "vfs",
    "iptables": False,
    "ip-masq": False,
    "live-restore": True,
    "exec-opts": ["native.cgroupdriver=cgroupfs"],
    "cgroup-parent": ".",
    "default-ulimits": {"nofile": {"Name": "nofile", "Soft": 1024, "Hard": 1024}},
}


def missing():
    """Name all that is needed and not here."""
    return lacking(PACKAGES) or (
        [] if shutil.which("docker", path=_path()) else ["docker (package docker.io or docker-cli)"]
    )


def _path():
    """Return a PATH on which the client comes from the same place as dockerd."""
    daemon, containerd = (Path(shutil.which(it)).parent for it in ("dockerd", "containerd"))
    return f"{daemon}:{daemon.parent}/bin:{containerd}:{SYSTEM_PATH}"


class Docker(Engine):
    """dockerd with `live-restore`. It serves from the start, because its client needs it."""

    has_own_pids = True
    settings = DOCKERD

    def set_up(self):
        # With `container` set, dockerd loads no profile into the machine's AppArmor.
        self._environment = ["env", "-i", f"PATH={_path()}", "container=lab"]
        self.client = [*self._environment, "docker", "--config", "/run/client"]
        self.client += ["--host", f"unix://{self.socket}"]
        (self.directory / "containerd.toml").write_text(CONTAINERD)
        argv = [*self._environment, "containerd", "--config", f"{self.directory}/containerd.toml"]
        self.enter_context(Inside(self, argv)).line("containerd successfully booted")
        self._daemon = None
        self.serve()

    def serve(self):
        """Start dockerd unless it runs. It is no child of a test, since it outlives that."""
        if self._daemon and not self._has_ended():
            return
        settings = self.settings | {"hosts": [f"unix://{self.socket}"]}
        if "version 20." in self.execute(*self._environment, "dockerd", "--version"):
            settings["deprecated-key-path"] = "/run/key.json"  # else it writes to /etc/docker
        (self.directory / "daemon.json").write_text(json.dumps(settings))
        log = self.directory / "dockerd.txt"
        script = 'dockerd --config-file "$0/daemon.json" >"$1" 2>&1 & echo $!'
        self._daemon = int(
            self.execute(*self._environment, "sh", "-c", script, self.directory, log)
        )
        assert watched(lambda: self._answers() or self._has_ended(), DEADLINE), log.read_text()
        assert self._answers(), log.read_text()

    def stop_serving(self):
        """End dockerd as systemd does; with `live-restore` the containers go on."""
        self.kill(self._daemon, "TERM")
        until(self._has_ended, "the end of dockerd")

    def probe(self, _name):
        """Docker runs a HEALTHCHECK by itself."""

    def remove_all(self):
        self.serve()
        if ids := self("ps", "--all", "--quiet").split():
            self("rm", "--force", *ids)

    def _has_ended(self):
        return not Path(f"/proc/{self.holder}/root/proc/{self._daemon}").exists()

    def _answers(self):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(DEADLINE)
            try:
                connection.connect(str(self.socket))
                connection.sendall(b"GET /_ping HTTP/1.0\r\n\r\n")
                return b" 200 " in connection.recv(64)
            except OSError:
                return False
