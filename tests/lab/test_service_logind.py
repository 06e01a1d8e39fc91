"""A turn beside a real logind, which alone knows of a scheduled or a delayed shutdown."""

import time

import pytest

from tests.lab.installed import BY_NAME, installed
from tests.lab.waiting import until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

LOGIND = "org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager"
LONG_DELAYS = {"/etc/systemd/logind.conf.d/delay.conf": "[Login]\nInhibitDelayMaxSec=1h\n"}


@pytest.mark.parametrize("is_inhibited", [False, True])
def test_a_shutdown_that_only_logind_knows_keeps_the_maintenance(is_inhibited):
    with installed(tree=LONG_DELAYS) as host:
        host.check("systemctl", "start", "discoagent", "systemd-logind")
        at = round((time.time() + 1_200) * 1e6)
        command = f"busctl call {LOGIND} ScheduleShutdown st reboot {at}"
        if is_inhibited:
            inhibit = ("systemd-inhibit", "--what=shutdown", "--mode=delay", "sleep", "1h")
            host.check("systemd-run", *inhibit)
            until(lambda: "sleep" in host.check("systemd-inhibit", "--list"), "the inhibitor")
            command = "systemctl reboot"

        done = host.run(*BY_NAME, "discoctl", "turn", "--drain=0s", "--", *command.split())

        assert "about to shut down" in done.stderr
        assert host.told("status")["maint"] is not None
