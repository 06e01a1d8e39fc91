"""Daemons that replace their main process, and units that have none."""

import shutil
import time
from datetime import datetime

import pytest

from tests.lab.installed import BIN, Installed, installed
from tests.lab.test_service_units import UNITS, listed, main_pid
from tests.lab.waiting import until

pytestmark = pytest.mark.lab

FOLLOWER = "discoagent-register@nginx"
NGINX = {
    "/usr/sbin/policy-rc.d": "#!/bin/sh\nexit 0\n",  # that of a container image denies everything
    "/etc/discoagent/units/nginx.env": "REGISTER=web --port 80\n",
    "/etc/discoagent/services.d/site.toml": (
        '[[service]]\nname = "site"\nport = 80\ncheck = [{ tcp = true, interval = "1s" }]\n'
    ),
}


def needs(program: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not shutil.which(program), reason=f"missing: {[program]}")


def upgrade(host: Installed) -> float:
    """Run what nginx's package runs at an upgrade; return the time at which that returned."""
    before = main_pid(host, "nginx")
    host.check("invoke-rc.d", "nginx", "upgrade")
    ended = time.time()
    until(lambda: main_pid(host, "nginx") not in (0, before), "a new master")
    return ended


def is_listed(host: Installed) -> bool:
    return listed(host, "web") == [main_pid(host, "nginx")]


def has_logged(host: Installed, unit: str, text: str) -> bool:
    return text in host.check("journalctl", "-o", "cat", "-u", unit)


@pytest.mark.release_only
@needs("nginx")
def test_nginx_is_listed_again_after_its_upgrade() -> None:
    """The instance of a service file does not change at all."""
    with installed(tree=NGINX) as host:
        host.check("systemctl", "start", "nginx")
        host.check("systemctl", "enable", "--now", FOLLOWER)
        host.check(f"{BIN}/discoctl", "wait", "site")
        site, web = host.told("list")
        host.check("systemctl", "restart", FOLLOWER)
        assert host.told("list") == [site, web]

        ended = upgrade(host)
        until(lambda: is_listed(host), "the new master to be listed")
        same_site, web = host.told("list")
        seconds = datetime.fromisoformat(web["registered_at"]).timestamp() - ended
        print(f"listed again after {seconds:.2f} s")
        assert seconds < 3
        assert same_site == site

        host.check(f"{BIN}/discoctl", "deregister", "web")
        host.check("systemctl", "restart", "discoagent")
        host.check("systemctl", "reload", "nginx")
        time.sleep(1.5)  # longer than a round of the unit's loop
        assert listed(host, "web") == []

        host.check("systemctl", "stop", "discoagent")
        upgrade(host)
        until(lambda: has_logged(host, FOLLOWER, "waiting for the agent"), "the unit to wait")
        assert host.property("ActiveState") == "inactive"
        host.check("systemctl", "start", "discoagent")
        until(lambda: is_listed(host), "the third master to be listed")

        host.check("systemctl", "stop", "nginx")
        until(lambda: listed(host, "web") == [], "web to be gone")
        assert host.property("ActiveState", FOLLOWER) == "inactive"


@pytest.mark.soak
@needs("nginx")
def test_a_later_registration_that_fails_is_repeated() -> None:
    """The same run of apt may be replacing discoctl."""
    with installed(tree=NGINX) as host:
        host.check("systemctl", "start", "nginx", FOLLOWER)
        host.check("chmod", "-x", f"{BIN}/discoctl")
        upgrade(host)
        until(lambda: has_logged(host, FOLLOWER, "Permission denied"), "the failure")
        host.check("chmod", "+x", f"{BIN}/discoctl")
        until(lambda: is_listed(host), "the new master to be listed")


def test_a_unit_without_a_main_process() -> None:
    """The registering unit ends when the process has no successor, and cannot start without one."""
    sleeper = "[Service]\nExecStart=sleep infinity\n"
    tree = {
        f"{UNITS}/fails.service": sleeper,
        f"{UNITS}/remains.service": f"{sleeper}RemainAfterExit=yes\n",
    }
    with installed(tree=tree) as host:
        for name, signal in (("fails", "KILL"), ("remains", "TERM")):
            unit = f"discoagent-register@{name}"
            host.check("systemctl", "start", name, unit)
            assert host.property("ActiveState", unit) == "active"
            host.check("systemctl", "kill", f"--signal={signal}", name)
            until(lambda unit=unit: host.property("ActiveState", unit) == "inactive", "its end")

            assert host.run("systemctl", "start", unit).returncode != 0
            assert listed(host, name) == []
        said = "remains.service has no main process"
        until(lambda: said in host.check("journalctl", "-t", "discoagent-register"), "the cause")
