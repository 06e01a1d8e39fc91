"""An overloaded agent says so, in few lines, and blames no port."""

import itertools
import logging
import os
import signal
import time

import pytest

from discoagent.agent.driver import OVERLOAD_AFTERMATH, Driver
from discoagent.agent.log.states import FLAPS_LOGGED
from discoagent.client import prometheus
from discoagent.core.effects import NodeState, ReportedDown, StateChanged
from discoagent.core.entry import ReplicaId
from discoagent.core.timing import TICK
from tests.agent.harness import Cluster
from tests.agent.virtual_clock import VirtualClock
from tests.benchmarks.kit.processes import ran
from tests.core import cluster as core
from tests.core.vocabulary import record
from tests.waiting import DEADLINE, wait_until

ALIVE, SUSPECT, DOWN = NodeState.ALIVE, NodeState.SUSPECT, NodeState.DOWN


class Agent:
    """A driver on a virtual clock, and its log."""

    def __init__(self, caplog):
        caplog.set_level(logging.INFO, "discoagent")
        self.caplog = caplog
        self.world = core.Cluster()
        self.world.bare("a", record=record("a:1"))
        self.driver = Driver(self.world.running["a"], VirtualClock(lambda: self.world.now))

    def run(self, seconds, behind=0.0):
        for _ in range(round(seconds / TICK)):
            self.world.now += TICK
            self.driver.tick(behind)

    def sees(self, node, *states):
        pairs = itertools.pairwise(states)
        self.driver.run([StateChanged(ReplicaId(node, 1), *pair, "") for pair in pairs])

    def lines(self):
        found = self.caplog.messages
        self.caplog.clear()
        return found


@pytest.fixture
def agent(caplog):
    return Agent(caplog)


def test_one_line_a_minute_and_each_verdict(agent):
    agent.run(2, behind=1.5)
    [first] = agent.lines()
    assert "is overloaded: it is up to 1.5 s behind" in first
    assert "CPUWeight=" in first
    for number in range(50):
        agent.sees(f"n{number}", None, ALIVE, SUSPECT, NodeState.RESTARTING, ALIVE)
    agent.sees("b", SUSPECT, DOWN, ALIVE)
    agent.run(50, behind=1.5)
    assert agent.lines() == ["node b: suspect -> down", "node b: down -> alive"]
    agent.run(10, behind=1.5)
    [second] = agent.lines()
    assert "not logged: 200)" in second
    agent.sees("b", ALIVE, SUSPECT)
    agent.run(180)
    agent.sees("b", SUSPECT, ALIVE)
    assert agent.lines() == [
        "this agent is no longer overloaded (changes of peers not logged: 1)",
        "node b: suspect -> alive",
    ]


def test_short_overloads_share_the_line_of_their_minute(agent):
    for _ in range(3):
        agent.run(2, behind=1.5)
        agent.run(15)
    assert ["no longer" in line for line in agent.lines()] == [False, True]


def test_no_port_is_blamed_until_a_minute_after_an_overload(agent):
    notices = [ReportedDown(ReplicaId(node, 1), "a:1") for node in "bcd"]
    agent.run(2, behind=1.5)
    agent.run(OVERLOAD_AFTERMATH)
    assert agent.driver.overload() is None
    agent.lines()
    agent.driver.run(notices)
    assert agent.lines() == [
        "node b considers this node down, because this agent is or was overloaded"
    ]
    agent.run(15)
    agent.driver.run(notices)
    assert ["open that port" in line for line in agent.lines()] == [True] * 3


def test_a_flapping_peer_is_summed_up(agent):
    agent.sees("slow", *[ALIVE, SUSPECT] * 10, ALIVE)
    assert len(agent.lines()) == FLAPS_LOGGED
    agent.sees("b", ALIVE, SUSPECT, NodeState.RESTARTING, ALIVE)
    assert len(agent.lines()) == 3
    agent.run(61)
    agent.sees("slow", ALIVE, SUSPECT, ALIVE)
    agent.run(60)
    first, second = agent.lines()
    assert f"slow (changes not logged: {20 - FLAPS_LOGGED})" in first
    assert "slow (changes not logged: 2)" in second
    agent.run(60)
    agent.sees("slow", ALIVE, SUSPECT)
    assert agent.lines() == ["node slow: alive -> suspect"]


def test_a_real_agent_that_is_late():
    with Cluster("a") as cluster:
        late = cluster["a"]
        deadline = time.monotonic() + DEADLINE
        while not (status := late.status())["overloaded"]:
            assert time.monotonic() < deadline
            assert (status["overloaded_since"], status["overload_delay_ms"]) == (None, 0)
            os.kill(late.pid, signal.SIGSTOP)
            try:
                time.sleep(1.5)
            finally:
                os.kill(late.pid, signal.SIGCONT)
        assert status["overloaded_since"] is not None
        assert status["overload_delay_ms"] >= 2000 * TICK
        metrics = prometheus.exposition(prometheus.families(status)).splitlines()
        assert "discoagent_overloaded 1" in metrics
        assert f"discoagent_overload_delay_seconds {status['overload_delay_ms'] / 1000}" in metrics
        with late.raw() as raw:
            assert "this agent is overloaded" in str(raw.ask("examine"))
        late.logged("this agent is overloaded")


def test_the_metrics_show_the_load():
    with Cluster("a", "b") as cluster, cluster["b"].raw() as other:
        other.register("web")
        other.ask("track", topic="room", key="alice")
        wait_until(lambda: cluster["a"].status()["events"] == 2)
        before = ran(cluster["a"].pid)
        status = cluster["a"].status()
        after = ran(cluster["a"].pid)

    metrics = {it.name: it.samples[0][1] for it in prometheus.families(status)}
    assert metrics["discoagent_events_total"] == 2
    assert before - 0.05 <= metrics["discoagent_cpu_seconds_total"] <= after + 0.05
