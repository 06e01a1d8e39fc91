"""`doctor` beside a `systemctl` that hangs or fails. The lab has the tests with a real one."""

import os

import pytest

from discoagent.cli import unlisted_units
from discoagent.system import unit_jobs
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
