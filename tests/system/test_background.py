"""Background work that fails ends the agent or the door with code 7, and no other process."""

import asyncio
import os
import signal

import pytest

from discoagent.client import Disco
from discoagent.model.check import Check
from discoagent.system.background import start_task
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.health.test_exec_check import processes_with
from tests.doors.tls_door import TlsDoor
from tests.processes import INTERNAL_ERROR
from tests.waiting import DEADLINE, until, wait_until

pytestmark = pytest.mark.thorough

FAILING_JOB = "tests.agent.programs.failing_job"
FLAGS = {"join": ["--join", "exec=true"], "door": ["--dns", "127.0.0.1:0"]}


@pytest.fixture
def directory(monkeypatch):
    with scratch_directory() as made:
        monkeypatch.setenv("TMPDIR", str(made))  # for the home of the command in `join`
        yield made


def assert_fails(process, *, is_logged=True):
    process.expect_traceback()
    process.expect_end(INTERNAL_ERROR)
    assert process.code() == INTERNAL_ERROR
    assert ("MemoryError: on purpose" in process.lines) == is_logged, "\n".join(process.lines)


@pytest.mark.quick("checkpoint")
@pytest.mark.parametrize("job", ["checkpoint", "join", "door", "checkpoint-unlogged"])
def test_a_failed_job_ends_the_agent(directory, job):
    flags = FLAGS.get(job, ())
    with start_agent(directory, job, arguments=flags, program=FAILING_JOB, ready=False) as agent:
        assert_fails(agent, is_logged="unlogged" not in job)


def test_a_failed_timer_ends_the_agent_with_7_even_if_the_log_fails(directory):
    with start_agent(directory, "timer-unlogged", program=FAILING_JOB) as agent:
        agent.signal(signal.SIGUSR1)
        assert_fails(agent, is_logged=False)


def test_a_failed_renewal_of_the_certificate_ends_the_door(directory):
    with (
        start_agent(directory) as agent,
        TlsDoor(agent.socket, directory, module="tests.doors.http.failing_renewal") as door,
    ):
        door.signal(signal.SIGUSR1)
        assert_fails(door)


def test_the_doors_and_commands_end_with_a_failed_agent(directory):
    sleep = f"614.{os.getpid()}"
    check = Check.exec(["sleep", sleep], interval=2 * DEADLINE, timeout=2 * DEADLINE)
    with start_agent(directory, "task", arguments=FLAGS["door"], program=FAILING_JOB) as agent:
        with Disco(agent.socket, timeout=DEADLINE) as disco:
            disco.register("web", port=80, check=check, static=True)
        wait_until(lambda: agent.lines.count("a child is watched") == 2)
        wait_until(lambda: processes_with(sleep))
        agent.logged("ready listen=")
        assert set(processes_with(agent.socket)) - {agent.pid}

        agent.signal(signal.SIGUSR1)

        assert_fails(agent)
        wait_until(lambda: not processes_with(sleep) and not processes_with(agent.socket))


def test_odd_hosts_and_a_stop_during_a_lookup_are_no_failure(directory):
    """The names are looked up by the program's own resolver, which fails or hangs."""
    odd = ["[::1%a..b]:1", "[::1%99999999999]:1", "fails.test:1", "hangs.test:1"]
    join = [*odd, f"exec=echo {' '.join(odd[:3])}"]
    with start_agent(directory, "lookup", join=join, program=FAILING_JOB, ready=False) as agent:
        agent.logged("seed fails.test:1: cannot look up 'fails.test': MemoryError")
        agent.logged("no usable addresses")
        agent.logged("a lookup hangs")
        with agent.raw() as asker:
            results = asker.ask("join", addresses=odd[:3], wait_ms=100)["results"]
        assert [ok for _, ok, *_ in results] == [False] * 3

        assert agent.stop() == 0


async def test_in_an_application_the_event_loop_gets_the_exception():
    errors, error = [], MemoryError()
    asyncio.get_running_loop().set_exception_handler(lambda _, it: errors.append(it["exception"]))

    async def fail():
        raise error

    cancelled, failed = start_task(asyncio.sleep(DEADLINE)), start_task(fail())
    cancelled.cancel()
    await until(lambda: errors)

    assert errors == [error]
    assert failed.done()
