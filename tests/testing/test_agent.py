"""`discoagent.testing.Agent`, as the tests of an application use it."""

import os
import select
import signal
import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path

import pytest

from discoagent import AgentUnavailable, Disco, DiscoError
from discoagent.syscalls import pidfd_open
from discoagent.testing import Agent

pytestmark = pytest.mark.thorough


@pytest.mark.quick
@pytest.mark.usefixtures("patient_clients")
def test_it_is_ready_empty_and_ignores_the_settings_of_the_host(monkeypatch):
    monkeypatch.setenv("DISCOAGENT_LABELS", "zone=a")
    monkeypatch.delenv("DISCO_SOCKET", raising=False)
    with Agent() as agent, Disco() as disco:
        assert os.environ["DISCO_SOCKET"] == agent.socket
        assert disco.status()["ready"]
        assert disco.list(all=True) == []
        (member,) = disco.members()
        assert (member.labels, member.address.rpartition(":")[0]) == ({}, "127.0.0.1")

    assert "DISCO_SOCKET" not in os.environ
    assert not Path(agent.socket).parent.exists()


def test_stop_and_start_are_an_outage_also_from_a_thread_that_ends():
    with Agent() as agent, Disco() as disco:
        disco.register("db", port=5432)
        agent.stop()
        with pytest.raises(AgentUnavailable):
            disco.list()
        thread = threading.Thread(target=agent.start)
        thread.start()
        thread.join()
        agent.start()

        assert disco.resolve("db").port == 5432


@pytest.mark.parametrize("then", ["start", "end"])
def test_a_crash_is_logged_and_a_stop_is_not(caplog, then):
    with Agent() as agent:
        agent.stop()
        agent.start()
        with Disco() as disco:
            pid = disco.status()["pid"]
        assert caplog.messages == []
        os.kill(pid, signal.SIGKILL)
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        if then == "start":
            agent.start()

    (line,) = caplog.messages
    assert line.startswith("the agent for tests has ended with code -9: ")


@pytest.mark.release_only
def test_several_are_apart_and_may_end_in_any_order(monkeypatch):
    monkeypatch.setenv("DISCO_SOCKET", "/before")
    with ExitStack() as earlier:
        first = earlier.enter_context(Agent())
        with Agent() as second:
            with Disco(first.socket) as one, Disco() as other:
                one.register("db", port=5432)
                assert other.list() == []
            earlier.close()
            assert os.environ["DISCO_SOCKET"] == second.socket

    assert os.environ["DISCO_SOCKET"] == "/before"


def test_a_failed_start_names_its_cause_and_leaves_nothing(monkeypatch, tmp_path):
    (tmp_path / "zmq.py").write_text("raise ImportError('a broken library')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("DISCO_SOCKET", "/before")
    agent = Agent()
    with pytest.raises(DiscoError, match=r"did not start: .*a broken library"), agent:
        pass

    assert os.environ["DISCO_SOCKET"] == "/before"
    assert not Path(agent.socket).parent.exists()
    with pytest.raises(DiscoError, match="only within `with"):
        agent.start()


def test_it_ends_with_tests_that_are_killed(tmp_path):
    program = (
        "import discoagent, discoagent.testing\n"
        "with discoagent.testing.Agent():\n"
        "    print(discoagent.Disco().hello().pid, flush=True)\n"
        "    input()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=os.environ | {"TMPDIR": str(tmp_path)},
    ) as tests:
        agent = pidfd_open(int(tests.stdout.readline()))
        tests.kill()
    ended = select.select([agent], [], [], 30)[0]
    os.close(agent)

    assert ended
