"""Lags, on the replicas of a simulated mesh whose heartbeats overtake the changes."""

import logging
import re
from dataclasses import replace

import pytest

from discoagent.agent.peers import lags
from discoagent.agent.peers.lags import LAG_SECONDS
from discoagent.agent.peers.stalls import STALL_SECONDS, Stalls
from discoagent.system import troubles
from discoagent.wire import codec
from tests.sim.worlds import is_heartbeat, three

pytestmark = pytest.mark.thorough

NARROW = 100.0  # bytes a second; b changes more than that


class Mesh:
    """The node a observes b, which registers four instances a second while it is busy."""

    def __init__(self):
        self.world = world = three(names="ab")
        self.is_ready = True
        self.stalls = Stalls(
            world.replica("a"),
            now=world.hosts["a"].clock,
            measure_traffic=lambda _: {},
            is_ready=lambda: self.is_ready,
        )
        self._registered = 0

    def shape(self, bytes_per_second):
        network = self.world.network
        network.profile = replace(network.profile, ordered=True, bytes_per_second=bytes_per_second)

    def run(self, seconds, *, busy=True):
        for _ in range(round(seconds * 4)):
            if busy:
                self._registered += 1
                self.world.register("b", "web", str(self._registered))
            self.world.run(0.25)
            self.stalls.check()

    def run_until_reported(self):
        for seconds in range(1, 60):
            self.run(1)
            if found():
                return seconds
        raise AssertionError("no lag was reported")


@pytest.fixture
def mesh(caplog):
    caplog.set_level(logging.INFO, "discoagent")
    mesh = Mesh()
    mesh.shape(NARROW)
    yield mesh
    mesh.stalls.close()


def found():
    """Return the seconds of each reported lag."""
    texts = (it.text for it in troubles.current() if it.subject == "lag")
    return [int(re.search(r"(\d+) s behind", text)[1]) for text in texts]


@pytest.mark.quick
def test_a_lag_is_reported_until_it_ends(mesh, caplog):
    assert mesh.run_until_reported() > LAG_SECONDS
    (line,) = caplog.messages
    assert re.match("the changes of b arrive, but this node is 1[01] s behind.*narrow link", line)

    mesh.run(20)
    assert mesh.stalls.is_lagging_behind("b")
    assert found()[0] > LAG_SECONDS + 1
    mesh.shape(0.0)
    mesh.run(mesh.world.network.backlog() + 90, busy=False)
    assert (found(), caplog.messages[-1]) == ([], "this node has caught up with the changes of b")


def test_a_steady_delay_is_no_lag_although_the_node_is_always_behind(mesh, caplog):
    network = mesh.world.network
    mesh.shape(0.0)
    held = []

    def delay(source, target, channel, frame):
        if source != "b" or frame in held or is_heartbeat(codec.decode(frame).message):
            return False
        held.append(frame)
        network.timeline.at(3, lambda: network.send(source, target, channel, frame, None))
        return True

    network.lose = delay
    mesh.run(3)
    for _ in range(30):
        mesh.run(1)
        assert mesh.world.replica("a").missing()
    assert caplog.messages == []


def test_no_lag_is_reported_before_the_agent_is_ready(mesh, caplog):
    mesh.is_ready = False
    mesh.run(40)

    assert caplog.messages == []


def test_a_pause_of_this_agent_is_no_lag(mesh, caplog):
    mesh.run(6)
    assert mesh.world.replica("a").missing()
    mesh.world.run(LAG_SECONDS)
    mesh.run(5)

    assert caplog.messages == []


def test_a_slow_answer_is_a_lag_and_a_stall_once_it_stops(mesh, caplog):
    def subjects():
        return [it.subject for it in troubles.current() if it.subject in ("lag", "path")]

    mesh.world.network.lose = lambda source, _target, _channel, frame: (
        source == "b" and not is_heartbeat(codec.decode(frame).message)
    )
    for _ in range(round(LAG_SECONDS) + 4):
        mesh.world.replica("a").arriving("b", mesh.world.hosts["a"].clock())
        mesh.run(1)
    assert subjects() == ["lag"]

    mesh.run(STALL_SECONDS + 2)
    assert subjects() == ["path"]
    assert "caught up" not in caplog.text


def test_the_lag_ends_with_the_peer(mesh, caplog):
    mesh.run_until_reported()
    mesh.world.power_off("b")
    mesh.run(STALL_SECONDS, busy=False)

    assert found() == []
    assert "this node no longer waits for the delayed changes of b" in caplog.messages


def test_a_long_lag_takes_bounded_memory(mesh, monkeypatch):
    monkeypatch.setattr(lags, "ANNOUNCEMENTS_MAX", 8)
    mesh.run_until_reported()
    mesh.run(20)

    assert found()
    assert len(mesh.stalls._lags._lag_by_node["b"].announcements) <= 8
