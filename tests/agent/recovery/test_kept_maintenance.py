"""The maintenance of an id, over restarts of its application and of the agent."""

import signal
import subprocess

import pytest

from discoagent.model.instance import Instance
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.local_world import FOR_ANOTHER
from tests.agent.virtual.agents import virtual_hosts
from tests.cli.ctl import ARGV, environment
from tests.processes import Running
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

LEASE = {"service": "shop", "id": "one", "lifetime": ["lease", 3_600_000], "meta": FOR_ANOTHER}
DAY_MS = 24 * 3_600_000


def states(agent):
    with agent.raw() as raw:
        return [it.state for it in raw.list("shop")]


def test_an_application_under_run_restarts():
    with scratch_directory() as directory, start_agent(directory) as agent:
        ctl = [*ARGV, "--socket", agent.socket]

        def state_of_run(*command):
            run = [*ctl, "run", "shop", "--port", "80", "--", "sleep", "600"]
            with Running(run) as running:
                wait_until(lambda: states(agent))
                (state,) = states(agent)
                if command:
                    subprocess.run([*ctl, *command], env=environment(), check=True)
                running.signal(signal.SIGTERM)
                wait_until(lambda: not states(agent))
            return state

        assert state_of_run("maint", "on", "shop") == "passing"
        assert state_of_run() == "maint"
        (text,) = (it[2] for it in agent.findings() if it[0] == "maint")
        assert text.endswith("not registered now: shop/shop-80")

        off = [*ctl, "maint", "off", "shop"]
        ran = subprocess.run(off, env=environment(), check=True, capture_output=True, text=True)
        assert (ran.stdout, "has no instance now" in ran.stderr) == ("", True)
        assert "maint" not in [it[0] for it in agent.findings()]
        assert state_of_run() == "passing"


@pytest.fixture
def hosts(monkeypatch):
    with virtual_hosts(monkeypatch) as made:
        yield made


@pytest.fixture
def agent(hosts):
    made = hosts.add("a")
    made.start()
    made.ask("register", **LEASE)
    return made


def registered(agent):
    """Register the id, and return its state."""
    return Instance.from_row(agent.ask("register", **LEASE)["row"]).state


def test_a_drain_during_a_timed_maintenance_outlasts_a_kill(hosts, agent):
    agent.ask("maint", id="one", on=True, for_ms=5_000)
    agent.ask("drain", id="one")
    agent.kill()
    agent.start()
    hosts.wait(6.0)

    assert registered(agent) == "draining"


def test_it_outlasts_a_leave_and_still_ends_in_time(hosts, agent):
    agent.ask("maint", id="one", on=True, for_ms=5_000)
    agent.stop(leave=True)
    agent.start()
    assert registered(agent) == "maint"
    hosts.wait(6.0)

    assert registered(agent) == "passing"


def test_restarts_of_the_agent_do_not_prolong_the_week(agent):
    agent.ask("maint", id="one", on=True)
    agent.stop(leave=True)
    for _ in range(3):
        agent.start()
        agent.kill()
        agent.set_back_ms -= 3 * DAY_MS
    agent.start()

    assert registered(agent) == "passing"


@pytest.mark.parametrize("restarts", [False, True])
def test_a_clock_that_is_set_back_does_not_revive_an_ended_one(hosts, agent, restarts):
    agent.ask("maint", id="one", on=True, for_ms=5_100)
    agent.ask("deregister", id="one", own=True)
    if restarts:
        agent.stop()
        agent.start()
    hosts.wait(5.11)
    agent.set_back_ms += DAY_MS
    agent.kill()
    agent.start()

    assert registered(agent) == "passing"
