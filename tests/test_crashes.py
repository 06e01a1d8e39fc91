"""A program that crashes or logs a traceback fails its test, unless the test expects it."""

import os
import re
import signal
import sys
from contextlib import ExitStack

import pytest

from tests.agent.harness import Cluster, scratch_directory, start_agent
from tests.processes import Running

pytestmark = pytest.mark.thorough

FAULTY = "tests.agent.programs.faulty"
TESTS = f"""
import pytest
from tests.agent.harness import scratch_directory, start_agent

@pytest.fixture(scope="module")
def agent():
    with scratch_directory() as directory, start_agent(directory, program={FAULTY!r}) as agent:
        yield agent

def test_guilty(agent):
    agent.process.send_signal({signal.SIGUSR1:d})
    agent.logged("KeyError")

def test_innocent(agent):
    agent.status()
"""


def test_a_traceback_of_an_agent_that_goes_on():
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster("b"))
        cluster.start("a", program=FAULTY).signal(signal.SIGUSR1)
        cluster["a"].logged("KeyError")
        assert cluster["a"].status()["node"] == "a"

        with pytest.raises(AssertionError, match=r"(?s)logged a traceback.*KeyError: 'on purpose'"):
            stack.close()

    assert cluster["b"].process.poll() == -signal.SIGKILL


@pytest.mark.parametrize(
    ("number", "fault"),
    [(signal.SIGUSR2, "code 7"), (signal.SIGKILL, "SIGKILL, which nobody sent")],
)
def test_an_agent_that_ends_by_itself(number, fault):
    with scratch_directory() as directory, start_agent(directory, program=FAULTY) as agent:
        os.kill(agent.pid, number)

        with pytest.raises(AssertionError, match=fault):
            agent.wait()


def test_any_other_program():
    with (
        pytest.raises(AssertionError, match="SIGABRT, which nobody sent"),
        Running(["sh", "-c", "kill -ABRT $$"]) as aborted,
    ):
        aborted.code()


def test_what_the_test_causes_is_no_fault():
    with Running(["sleep", "60"]) as ended:
        ended.signal(signal.SIGABRT)
        assert ended.code() == -signal.SIGABRT
    with scratch_directory() as directory, start_agent(directory, program=FAULTY) as agent:
        agent.expect_traceback()
        agent.expect_end(7)
        agent.signal(signal.SIGUSR1)
        agent.logged("KeyError")
        assert agent.stop(signal.SIGUSR2) == 7


@pytest.mark.release_only
def test_a_shared_agent_fails_the_test_that_has_caused_it(tmp_path):
    (tmp_path / "test_it.py").write_text(TESTS)
    options = ["-p", "tests.crashes", "-p", "no:cacheprovider", "-rfE", "--tb=no", str(tmp_path)]

    with Running(
        [sys.executable, "-m", "pytest", *options],
        {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""},
    ) as run:
        run.expect_traceback()  # it may quote the agent's
        assert run.code() == 1

    assert re.findall(r"(?m)^(?:FAILED|ERROR) \S*::(\w+)", "\n".join(run.lines)) == ["test_guilty"]


def test_a_start_on_a_port_in_use_is_not_taken_for_ready():
    with (
        scratch_directory() as directory,
        start_agent(directory) as first,
        pytest.raises(AssertionError, match="already in use"),
    ):
        start_agent(directory, "b", bind=first.bind)
