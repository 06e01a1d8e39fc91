"""A real `discoagent-xds` beside a real agent."""

import signal
import sys
from itertools import count

from discoagent.doors.xds.messages import ENDPOINTS
from tests.doors.xds.ads import Ads
from tests.processes import Running, isolated

_ports = count(1)


class XdsDoor(Running):
    """A running door. `patches` set its constants, such as `{"limits.STREAMS_MAX": 2}`."""

    def __init__(self, socket, *flags, listen="127.0.0.1:0", patches=None):
        program = (
            ["tests.doors.xds.patched", repr(patches)] if patches else ["discoagent.doors.xds"]
        )
        flags = ("--socket", socket, "--listen", listen, *flags)
        super().__init__([sys.executable, "-m", *program, *isolated(*flags)])

    def ready(self):
        """Wait until it has all instances."""
        self.address = self.line(r"^ready listen=(\S+)$")[1]
        return self

    def client(self, **options):
        return Ads(self.ready().address, **options)

    def stop(self):
        self.signal(signal.SIGTERM)
        assert self.code() == 0


def catch_up(door, disco):
    """Wait until the door has applied all earlier changes of this client's node."""
    port = next(_ports)
    with door.client() as ads:
        ads.ask(ENDPOINTS, "marker")
        disco.register("marker", id="it", port=port, address="10.0.0.1", static=True, replace=True)
        ads.until("marker", {f"10.0.0.1:{port}": 1})
