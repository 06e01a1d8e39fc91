"""Docker and podman for builds and for Compose, which choose their control groups themselves."""

from tests.lab.docker import Docker
from tests.lab.enclosure import Enclosure
from tests.lab.engine import Engine
from tests.lab.podman import Podman
from tests.lab.waiting import until


class Enclosed(Engine):
    """An engine without images in an `Enclosure`, whose end is that of the containers."""

    has_own_pids = True

    def boot(self):
        self.host = self.enter_context(Enclosure())
        self.holder = self.host.holder
        self.execute("mount", "-t", "tmpfs", "tmpfs", "/var/tmp")
        self.set_up()

    def inside(self, *argv):
        return self.host.inside(*argv)


class EnclosedDocker(Enclosed, Docker):
    """dockerd that stops its containers when it stops, as it does by default."""

    settings = Docker.settings | {
        "storage-driver": "overlay2",
        "live-restore": False,
        "cgroup-parent": "/docker",
    }


class EnclosedPodman(Enclosed, Podman):
    """podman for large images, which vfs would copy for each layer."""

    driver = "overlay"

    def serve(self):
        """Start the API, and wait for it."""
        self.socket.unlink(missing_ok=True)
        super().serve()
        until(self.socket.exists, "the API of podman")
