"""`drain-unit` with real agents, and a script in place of `systemctl`. The lab has the real one."""

import os
import signal
import subprocess
import time
from types import SimpleNamespace

import pytest

from discoagent.cli.commands import drain_unit
from discoagent.client import Disco
from tests.cli.agents import clear
from tests.cli.ctl import ANSWER_SECONDS
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

SYSTEMCTL = """#!/bin/sh
cd "${0%/*}"
[ ! -e broken ] || { echo "Failed to connect to bus" >&2; exit 1; }
case $* in
*MainPID*) cat pid ;;
*Job*) [ ! -s job ] || echo 7 ;;
list-jobs*) echo "17 other.service stop waiting"; echo "7 web.service $(cat job) waiting" ;;
*) echo "$*" >>commands ;;
esac
"""
RETURN = "start --no-block -- discoagent-register@web.service\n"


class Systemd:
    """The state of `web.service`. `meanwhile` runs in place of the drain's wait."""

    def __init__(self, directory, pid):
        self._directory, self.pid = directory, pid
        self.waits, self.meanwhile = [], lambda: None
        for name, text in {
            "systemctl": SYSTEMCTL,
            "pid": pid,
            "job": "stop",
            "commands": "",
        }.items():
            self.set(name, text)
        (directory / "systemctl").chmod(0o755)

    def set(self, name, text):
        (self._directory / name).write_text(str(text))

    @property
    def commands(self):
        return (self._directory / "commands").read_text()

    def sleep(self, seconds):
        self.waits.append(seconds)
        self.meanwhile()


@pytest.fixture
def systemd(tmp_path, monkeypatch):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        fake = Systemd(tmp_path, process.pid)
        monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
        monkeypatch.setenv("DRAIN", "2s")
        clock = SimpleNamespace(sleep=fake.sleep, monotonic=time.monotonic)
        monkeypatch.setattr(drain_unit, "time", clock)
        yield fake


def states(disco):
    return {it.name: it.state for it in disco.list(all=True)}


def register(disco, name, pid, **options):
    disco.register(name, id=name, pid=pid, hold=False, **options)


@pytest.mark.quick
@pytest.mark.parametrize("job", ["stop", "restart"])
def test_the_instances_of_the_main_process_drain_and_end(ask, disco, pair, systemd, job):
    """A peer's instance has the same pid, and another process has a further one."""
    systemd.set("job", job)
    seen = []
    systemd.meanwhile = lambda: seen.append(states(disco))
    with Disco(pair[1].socket, timeout=ANSWER_SECONDS) as peer:
        register(disco, "one", systemd.pid)
        register(disco, "two", systemd.pid)
        register(disco, "other", os.getpid())
        register(peer, "one", systemd.pid)
        wait_until(lambda: "one/one@b" in states(disco))
        answer = ask("drain-unit", "web")
        left = states(disco)
        clear(peer)
    wait_until(lambda: "one/one@b" not in states(disco))

    assert answer.code == 0
    assert left == {"other/other@a": "passing", "one/one@b": "passing"}
    assert seen == [left | {"one/one@a": "draining", "two/two@a": "draining"}]
    assert systemd.commands == ""


@pytest.mark.parametrize(("name", "value"), [("job", ""), ("job", "reload"), ("pid", 0)])
def test_without_a_pending_stop_nothing_happens(ask, disco, systemd, name, value):
    register(disco, "web", systemd.pid)
    systemd.set(name, value)

    assert ask("drain-unit", "web").code == 0
    assert (states(disco), systemd.waits, systemd.commands) == ({"web/web@a": "passing"}, [], "")


@pytest.mark.parametrize(
    ("drain", "waits", "said"),
    [
        ("500ms", [0.5], ""),
        ("2m", [80], "DRAIN is cut to its maximum, 80s"),
        ("0m", [], ""),
        ("2", [], "DRAIN: must be a duration"),
    ],
)
def test_values_of_drain(ask, disco, systemd, monkeypatch, *, drain, waits, said):
    register(disco, "web", systemd.pid)
    monkeypatch.setenv("DRAIN", drain)

    assert said in ask("drain-unit", "web").err
    assert systemd.waits == waits


def test_a_process_without_an_instance_does_not_wait(ask, disco, systemd):
    assert ask("drain-unit", "web").code == 0
    assert systemd.waits == []


def test_a_successor_with_the_same_id_stays(ask, disco, systemd):
    register(disco, "web", systemd.pid)
    systemd.meanwhile = lambda: register(disco, "web", os.getpid(), replace=True)

    assert ask("drain-unit", "web").code == 0
    assert [it.lifetime.pid for it in disco.list(all=True)] == [os.getpid()]


@pytest.mark.parametrize("job", ["", "reload", "start"])
def test_a_cancelled_stop_undoes_only_its_own_drain(ask, disco, systemd, job):
    for name in ("web", "drained", "maint"):
        register(disco, name, systemd.pid)
    disco.drain("drained")
    disco.maint("maint")
    systemd.meanwhile = lambda: systemd.set("job", job)

    assert ask("drain-unit", "web").code == 0
    assert list(states(disco).values()) == ["draining", "maint", "passing"]
    assert systemd.commands == RETURN


def test_a_job_that_cannot_be_read_is_not_taken_for_a_stop(ask, disco, systemd):
    register(disco, "web", systemd.pid)
    systemd.meanwhile = lambda: systemd.set("broken", "")

    assert "Failed to connect to bus" in ask("drain-unit", "web").err
    assert states(disco) == {"web/web@a": "passing"}


def test_an_undo_waits_for_an_agent_that_restarts(ask, agent, own_disco, systemd, monkeypatch):
    monkeypatch.setattr(drain_unit, "UNDO_SECONDS", 2 * ANSWER_SECONDS)
    register(own_disco, "web", systemd.pid)

    def cancel_and_restart():
        if len(systemd.waits) == 1:
            systemd.set("job", "")
            agent.stop()
        else:
            agent.start()

    systemd.meanwhile = cancel_and_restart

    assert ask("drain-unit", "web").code == 0
    assert states(own_disco) == {"web/web@a": "passing"}


def test_an_undo_without_an_agent_names_the_command(ask, agent, own_disco, systemd, monkeypatch):
    monkeypatch.setattr(drain_unit, "UNDO_SECONDS", 0)
    register(own_disco, "web", systemd.pid)
    systemd.meanwhile = lambda: (systemd.set("job", ""), agent.stop())

    assert "run `discoctl drain --undo web/web@a`" in ask("drain-unit", "web").err
    assert systemd.commands == RETURN


def test_an_absent_agent_does_not_delay_the_stop(ask, systemd):
    assert "web.service is not drained" in ask("drain-unit", "web").err
    assert systemd.waits == []


def test_a_hanging_agent_costs_one_timeout(ask, agent, systemd, monkeypatch):
    monkeypatch.setenv("DISCO_TIMEOUT", "100ms")
    agent.process.process.send_signal(signal.SIGSTOP)
    answer = ask("drain-unit", "web")

    assert (answer.code, len(answer.err.splitlines()), systemd.waits) == (0, 1, [])


def test_it_is_hidden(ask):
    assert "drain-unit" not in ask("--help").out
