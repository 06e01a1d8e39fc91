"""`drain.service` of the page on autoscaling, on a host whose agent fails at the boot."""

import re

import pytest

from tests.lab.installed import installed
from tests.lab.waiting import until
from tests.manual.documents import MANUAL

pytestmark = [pytest.mark.lab, pytest.mark.release_only]

PAGE = (MANUAL / "autoscaling.md").read_text(encoding="utf-8")
UNITS = dict(re.findall(r"(?ms)^```ini\n# (\S+/drain\.service)\n(.*?)^```", PAGE))
CONFIG, VALID = "/etc/discoagent/agent.toml", 'bind = "127.0.0.1:7800"\n'


def test_the_instances_return_when_the_agent_is_repaired():
    with installed(tree=UNITS, config=VALID) as host:
        host.check("systemctl", "enable", "--now", "discoagent", "drain")
        host.told("register", "web", "--static", "--port=8080")
        host.write(CONFIG, "typo = 1\n")
        for _ in range(2):
            host.reboot()
            until(lambda: host.property("NRestarts", "drain") != "0", "a second attempt")
        assert "web" in host.path("/var/lib/drained").read_text()

        host.write(CONFIG, VALID)
        host.check("systemctl", "start", "discoagent")

        until(lambda: host.ctl("list", "web").returncode == 0, "the drain to be undone")
