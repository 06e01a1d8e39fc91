"""The agent's unit on a host whose network comes late."""

import pytest

from tests.lab.installed import installed
from tests.lab.waiting import until

pytestmark = pytest.mark.lab

CONFIG = 'bind = "10.77.0.3:7800"\ninsecure = true\n'
IMPATIENT = {
    "/etc/systemd/system/discoagent.service.d/impatient.conf": "[Service]\nTimeoutStartSec=5s\n"
}


def test_it_shows_what_it_waits_for_and_outlasts_the_timeout_of_its_start():
    with installed(config=CONFIG, tree=IMPATIENT) as host:
        assert host.run("systemctl", "start", "discoagent").returncode != 0
        status = "waiting for the network: bind 10.77.0.3:7800: this host does not have the address"
        until(lambda: host.property("StatusText").startswith(status), "the status")

        host.check("ip", "address", "add", "10.77.0.3/32", "dev", "lo")

        until(lambda: host.property("ActiveState") == "active", "the agent")
        assert host.told("status")["advertise"] == "10.77.0.3:7800"
