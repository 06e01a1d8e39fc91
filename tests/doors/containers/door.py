"""A real `discoagent-containers`."""

import os
import signal
import sys
from http.client import HTTPConnection

from tests.processes import Running
from tests.waiting import DEADLINE

MODULE = "discoagent.doors.containers"
QUICK = "tests.doors.containers.quick"


def command(socket, *flags, module=MODULE):
    """Return its command line, which reads no configuration of this machine."""
    own = ["--config", os.devnull, "--socket", socket, "--listen", "127.0.0.1:0"]
    return [sys.executable, "-m", module, *own, *flags]


class ContainersDoor(Running):
    """A running door for the engine with this socket."""

    def __init__(self, socket, engine, *flags, module=MODULE, environ=None):
        argv = command(socket, "--engine", f"unix://{engine}", *flags, module=module)
        super().__init__(argv, environ)

    def ready(self):
        self.listen = self.line(r"^ready engine=\S+ listen=(\S+)$")[1]
        return self

    def metrics(self):
        """Return the value of each metric."""
        connection = HTTPConnection(self.listen, timeout=DEADLINE)
        try:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        finally:
            connection.close()
        return {it.split("{")[0]: float(it.split()[-1]) for it in lines if it[0] != "#"}

    def about(self, container):
        """Return the lines of the log about a container."""
        return [it for it in self.lines if f"container {container}:" in it]

    def stop(self):
        self.signal(signal.SIGTERM)
        assert self.code() == 0
