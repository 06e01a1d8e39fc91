"""How the output of `systemctl show` is read. The lab asks a real systemd."""

import pytest

from discoagent.system import unit_jobs
from discoagent.system.unit_jobs import SystemctlError, UnitState

RUNNING = "MainPID=7\nStatusText=calls=3\nSubState=running\nJob=\n"
QUEUED = "MainPID=0\nStatusText=\nSubState=dead\nJob=41\n"


def test_each_unit_gets_its_own_block(monkeypatch):
    monkeypatch.setattr(unit_jobs, "_systemctl", lambda *_: f"{RUNNING}\n{QUEUED}")

    assert unit_jobs.states(["a.service", "b.service"]) == {
        "a.service": UnitState("running", 7, has_job=False, status="calls=3"),
        "b.service": UnitState("dead", 0, has_job=True),
    }


def test_a_missing_block_is_an_error(monkeypatch):
    monkeypatch.setattr(unit_jobs, "_systemctl", lambda *_: RUNNING)

    with pytest.raises(SystemctlError, match="left out a unit"):
        unit_jobs.states(["a.service", "b.service"])
