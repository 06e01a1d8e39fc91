"""Checks under the unit: its sandbox as the manual describes it, and `--verify` after setuid."""

import re

import pytest

from tests.house.project import ROOT
from tests.lab.installed import installed, python
from tests.lab.waiting import until

pytestmark = pytest.mark.lab

OWNERS = "10-owners.conf"
RELAXED = "/etc/systemd/system/discoagent.service.d/checks.conf"
PREPARE = """
touch /tmp/x
mkdir -p /var/lib/app
echo secret > /var/lib/app/own; chown app /var/lib/app/own; chmod 600 /var/lib/app/own
"""
COMMANDS = ("test -e /tmp/x", "touch /var/lib/app/x", "cat /var/lib/app/own", "runuser -u app true")
DROPS_ROOT = """
import os, pwd, signal, socket
server = socket.create_server(("127.0.0.1", 8080))
os.setuid(pwd.getpwnam("app").pw_uid)
signal.pause()
"""


def test_the_sandbox_and_the_drop_in_of_the_manual():
    manual = (ROOT / "discoagent" / "manual" / "checks.md").read_text()
    drop_in = re.search(rf"```ini\n(# {RELAXED}\n.*?)```", manual, re.DOTALL)[1]

    def passes():
        until(lambda: all(it["output"] for it in host.told("get", "x")["checks"]), "the checks")
        return [it["failures"] == 0 for it in host.told("get", "x")["checks"]]

    with installed(OWNERS) as host:
        host.check("sh", "-ec", PREPARE)
        host.check("systemctl", "start", "discoagent")
        flags = [f"--check=exec:sh -c '{it} || exit 2',interval=200ms" for it in COMMANDS]
        assert host.ctl("register", "x", "--static", *flags).returncode == 0
        assert passes() == [False, False, False, False]

        host.write(RELAXED, drop_in)
        host.check("systemctl", "daemon-reload")
        host.check("systemctl", "restart", "discoagent")
        assert passes() == [True, True, True, False]


def test_verify_after_setuid_without_exec():
    with installed(OWNERS) as host:
        host.check("systemctl", "start", "discoagent")
        host.check("systemd-run", "-q", "--unit=web", python(), "-c", DROPS_ROOT)
        pid = host.check("systemctl", "show", "--value", "-p", "MainPID", "web").strip()
        until(lambda: host.check("stat", "-c", "%U", f"/proc/{pid}") == "app\n", "the setuid")

        done = host.ctl("register", "web", "--port", "8080", "--pid", pid, "--verify")

        assert done.returncode == 0, done.stderr
        assert host.told("get", "web")["state"] == "passing"
