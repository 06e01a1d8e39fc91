"""`doctor` beside a `systemctl` that hangs or fails. The lab has the tests with a real one."""

import os
from types import SimpleNamespace

import pytest

from discoagent.cli import unlisted_units
from discoagent.system import unit_jobs
from discoagent.system.unit_jobs import UnitState
from tests.waiting import DEADLINE


@pytest.fixture
def systemctl(tmp_path, monkeypatch):
    """Enable three units, and return a function that sets the script of `systemctl`."""
    for name in ("cache", "db", "web"):
        (tmp_path / f"{name}.service.wants").mkdir()
        (tmp_path / f"{name}.service.wants" / f"discoagent-register@{name}.service").touch()
    monkeypatch.setattr(unlisted_units, "UNITS_DIRECTORY", tmp_path)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")

    def write(script):
        (tmp_path / "systemctl").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "systemctl").chmod(0o755)

    return write


def test_a_hanging_systemctl_costs_one_timeout(systemctl, monkeypatch):
    calls, call = [], unit_jobs._systemctl
    monkeypatch.setattr(unit_jobs, "_systemctl", lambda *it: calls.append(it) or call(*it))
    monkeypatch.setattr(unit_jobs, "SYSTEMCTL_SECONDS", 0.05)
    systemctl(f"exec sleep {10 * DEADLINE:g}")

    (finding,) = unlisted_units.examine_units(None)

    assert (len(calls), finding.state) == (1, "warning")
    assert "were not checked, because systemctl does not answer" in finding.text


def test_a_user_who_cannot_ask_systemd_gets_no_warning(systemctl, monkeypatch):
    monkeypatch.setattr(unit_jobs, "SYSTEMCTL_SECONDS", DEADLINE)
    systemctl("echo 'Failed to connect to bus' >&2; exit 1")

    assert unlisted_units.examine_units(None) == []


def test_a_failed_registration_is_named_once_the_agent_is_ready(systemctl, monkeypatch):
    def states(units):
        running, failed = UnitState("running", 7, False), UnitState("failed", 0, False)
        return {it: failed if it.startswith("discoagent-register@") else running for it in units}

    monkeypatch.setattr(unit_jobs, "states", states)
    monkeypatch.setattr(unlisted_units, "CONFIRM_SECONDS", 0.0)
    status = {"node": "a", "ready": False, "state_unread": False}
    disco = SimpleNamespace(status=lambda: status, list=lambda **_: [])
    assert unlisted_units.examine_units(disco) == []

    status["ready"] = True

    _, _, web = unlisted_units.examine_units(disco)
    assert web.text == "web.service runs, but has no instance"
    assert "-u discoagent-register@web`, check /etc/discoagent/units/web.env" in web.advice
