"""The shipped units on a sick host."""

import os
import shutil
import time

import pytest

from tests.house.project import ROOT
from tests.lab.documented import block
from tests.lab.installed import installed
from tests.lab.sickness import NSSWITCH, build_source, frozen, hung_mount, loop_device
from tests.lab.waiting import until

pytestmark = pytest.mark.lab

UNITS = ("discoagent", "discoagent-http", "discoagent-dns")
STATE = "/var/lib/discoagent"
RUNBOOKS = ROOT / "discoagent/manual/runbooks.md"
SERVICES = """
[[service]]
name = "mounted"
check = { exec = "/srv/checks/ok", interval = "1s", timeout = "500ms" }

[[service]]
name = "theirs"
user = "remote"
check = { exec = "true", interval = "500ms", fall = 1 }
"""
TREE = {"/srv/checks/ok": "#!/bin/sh\n", "/etc/discoagent/services.d/sick.toml": SERVICES}
# Only a process with CAP_SYS_RESOURCE may lower a score, and that of a container often lacks it.
AS_IN_A_CONTAINER = ("setpriv", "--bounding-set", "-sys_resource", "unshare", "--net")


def mount_state(host, device):
    host.check("mknod", "/dev/state", "b", "7", str(os.minor(os.stat(device).st_rdev)))
    host.check("mount", "--mkdir", "/dev/state", STATE)


def states(host):
    return {it["id"]: it["state"] for it in host.told("list", "--all")}


def state_error(host):
    return host.told("status")["state_error"]


def test_they_start_in_a_container_and_the_watchdog_does_not_fire(tmp_path):
    def state(service):
        return host.told("get", service)["state"]

    def run(*argv, **options):
        host.run(*argv, **options).check_returncode()

    with (
        loop_device(tmp_path / "disk") as device,
        installed("10-owners.conf", tree=TREE, within=AS_IN_A_CONTAINER) as host,
    ):
        mount_state(host, device)
        shutil.copy(build_source(tmp_path, "/run"), host.path("/usr/lib"))
        host.write("/etc/nsswitch.conf", NSSWITCH)
        host.check("systemctl", "start", *UNITS)
        pids = [host.property("MainPID", it) for it in UNITS]
        assert [host.property("OOMScoreAdjust", it) for it in UNITS] == ["-200"] * 3
        assert host.check("cat", f"/proc/{pids[0]}/oom_score_adj") != "-200\n"
        until(lambda: state("mounted") == state("theirs") == "passing", "the checks")

        with frozen(run, STATE), hung_mount(run, "/srv/checks"):
            host.write("/run/users", "")
            try:
                time.sleep(int(host.property("WatchdogUSec").removesuffix("s")) + 1)
                findings = host.ctl("doctor", "-o", "json").stdout
                assert (state("mounted"), state("theirs")) == ("critical", "passing")
            finally:
                host.path("/run/users").unlink()

        assert "uid 4321 hangs" in findings
        assert f"the disk of {STATE} does not answer" in findings
        assert "cannot be loaded" in findings
        assert "was not checked" in findings
        assert [host.property("MainPID", it) for it in UNITS] == pids


@pytest.mark.parametrize("freeze", [11, pytest.param(25, marks=pytest.mark.soak)])
def test_the_default_state_directory_survives_its_faults(tmp_path, freeze):
    """The shorter freeze just outlasts the unit's TimeoutStopSec."""

    def register(name):
        host.told("register", "db", "--id", name, "--static")
        expected[name] = "passing"

    def start_after(fault):
        run("sh", "-ec", f"systemctl stop discoagent; {fault}; systemctl start discoagent")
        return host.property("MainPID")

    def assert_recovers(pid):
        # Not by polling `status`: restoring an unread state closes the local connections.
        journal = ("journalctl", "-o", "cat", f"_PID={pid}")
        until(lambda: "agent.db can be written again" in run(*journal), "the recovery")
        assert (state_error(host), states(host), host.property("MainPID")) == (None, expected, pid)

    expected = {}
    with loop_device(tmp_path / "disk") as device, installed() as host:
        run = host.check
        mount_state(host, device)
        run("systemctl", "start", "discoagent")
        register("first")
        host.told("maint", "on", "db/first")
        expected["first"] = "maint"

        pid = start_after(f"chown root {STATE}/*")
        assert "Permission denied" in state_error(host)
        register("unreadable")
        run("chown", "-R", "discoagent", STATE)
        assert_recovers(pid)

        pid = start_after(f"mount -o remount,ro {STATE}")
        assert "Read-only file system" in state_error(host)
        assert states(host) == expected
        register("read-only")
        run("mount", "-o", "remount,rw", STATE)
        run("sh", "-ec", block(RUNBOOKS, "The state directory cannot be written"))
        assert_recovers(pid)

        with frozen(run, STATE):
            register("frozen")
            host.told("deregister", "db/unreadable")
            del expected["unreadable"]
            run("systemctl", "stop", "--no-block", "discoagent")
            time.sleep(freeze)
        run("systemctl", "stop", "discoagent")
        assert host.property("Result") == "success"
        run("systemctl", "start", "discoagent")
        assert states(host) == expected
