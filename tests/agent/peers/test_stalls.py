"""Stalled syncs, on the replicas of a simulated mesh whose network loses chosen messages."""

import logging
from contextlib import closing
from dataclasses import replace

import pytest

from discoagent.agent.peers.stalls import MEASURE_AFTER, PROGRESS_BYTES, STALL_SECONDS, Stalls
from discoagent.core.messages import SyncRequest, Want
from discoagent.mesh.traffic import Traffic
from discoagent.system import troubles
from discoagent.wire import codec
from tests.sim.worlds import is_chunk, is_heartbeat, is_push, three


class Mesh:
    """The nodes a and b. Each message of b for which `loses` is true is lost."""

    def __init__(self, observer):
        self.world = world = three(names="ab")
        self.traffic = Traffic()
        self.loses = lambda message: is_push(message) or is_chunk(message)
        world.network.lose = lambda source, _target, _channel, frame: (
            source == "b" and self.loses(codec.decode(frame).message)
        )
        self.stalls = Stalls(
            world.replica(observer),
            now=world.hosts[observer].clock,
            measure_traffic=lambda endpoints: dict.fromkeys(endpoints, self.traffic),
        )
        world.register("b", "web", "new")

    def run(self, seconds):
        for _ in range(round(seconds * 4)):
            self.world.run(0.25)
            self.stalls.check()


@pytest.fixture
def mesh(request, caplog):
    caplog.set_level(logging.INFO, "discoagent")
    mesh = Mesh(getattr(request, "param", "a"))
    yield mesh
    mesh.stalls.close()


def found():
    return [
        (it.is_problem, "MTU" in it.remedy) for it in troubles.current() if it.subject == "path"
    ]


def test_a_stall_is_logged_once_a_minute_and_so_is_its_end(mesh, caplog):
    mesh.run(STALL_SECONDS - 1)
    assert (caplog.messages, found()) == ([], [])

    mesh.run(5)
    (line,) = caplog.messages
    assert line.startswith("the heartbeats of b arrive, but its changes have not for 15 s")
    assert (found(), mesh.stalls.peers_with_mtu_fault()) == ([(True, True)], {"b"})
    mesh.run(100)
    assert len(caplog.messages) == 2

    mesh.loses = lambda _: False
    mesh.run(6)
    assert (caplog.messages[2:], found()) == (["the changes of b arrive again"], [])


def test_an_answer_that_is_arriving_is_no_stall(mesh):
    """It may come from another holder, so the traffic with the owner need not show it."""
    for _ in range(2 * round(STALL_SECONDS)):
        mesh.world.replica("a").arriving("b", mesh.world.hosts["a"].clock())
        mesh.run(1)
        assert found() == []


def test_a_slower_heartbeat_lengthens_the_times(caplog):
    mesh = Mesh("a")
    replica, asked = mesh.world.replica("a"), []
    mesh.stalls = Stalls(
        Slower(replica),
        now=mesh.world.hosts["a"].clock,
        measure_traffic=lambda endpoints: asked.extend(endpoints) or {},
    )
    with closing(mesh.stalls):
        mesh.run(8 * MEASURE_AFTER - 1)
        assert asked == []
        mesh.run(8 * (STALL_SECONDS - MEASURE_AFTER))
        assert (found(), 0 < len(asked) <= STALL_SECONDS) == ([], True)
        mesh.run(12)
        assert found() == [(True, True)]


class Slower:
    """A replica that states eight times the default interval of heartbeats."""

    def __init__(self, replica):
        self._replica = replica
        self.timing = replace(replica.timing, heartbeat_interval=8.0)

    def __getattr__(self, name):
        return getattr(self._replica, name)


def test_a_costly_measurement_is_repeated_less_often():
    """Among a thousand peers it takes a tenth of a second."""
    mesh, spent = Mesh("a"), []
    clock = mesh.world.hosts["a"].clock
    mesh.stalls = Stalls(
        mesh.world.replica("a"),
        now=lambda: clock() + sum(spent),
        measure_traffic=lambda endpoints: spent.extend(0.1 for _ in endpoints) or {},
    )
    with closing(mesh.stalls):
        mesh.run(60)

        assert found() == [(True, True)]
        assert sum(spent) <= 60 * 0.025


def test_lost_heartbeats_show_a_lossy_path(mesh, caplog):
    mesh.traffic = Traffic(heartbeats_lost=1)
    mesh.run(60)

    assert found() == [(False, False)]
    assert "loses packets" in caplog.text
    assert "MTU" not in caplog.text


def test_late_heartbeats_show_an_overloaded_peer(mesh, caplog):
    mesh.loses = lambda it: is_push(it) or is_chunk(it) or (is_heartbeat(it) and it.beat % 3)
    mesh.run(60)

    assert "check the load" in caplog.text
    assert "MTU" not in caplog.text


def test_an_overloaded_agent_does_not_blame_the_path(mesh, caplog):
    for _ in range(40):
        mesh.world.pause("a", 0.9)
        mesh.world.run(1)
        mesh.stalls.check()

    assert mesh.world.replica("a").overload(mesh.world.hosts["a"].clock())
    assert "MTU" not in caplog.text


def test_a_large_answer_on_a_slow_path_is_progress(mesh, caplog):
    mesh.traffic = Traffic(received=PROGRESS_BYTES)
    mesh.run(60)

    assert caplog.messages == []


def test_a_stopped_peer_is_left_to_the_failure_detector(mesh, caplog):
    mesh.run(STALL_SECONDS - 3)
    mesh.world.pause("b", 60)
    mesh.run(50)

    assert caplog.messages == []


def test_an_invalid_answer_has_arrived(mesh, caplog):
    for _ in range(10):
        mesh.run(6)
        mesh.stalls.on_rejected(mesh.world.replica("b").endpoint)

    assert caplog.messages == []


def test_a_quarantined_peer_has_its_own_report(mesh, caplog):
    mesh.run(2)
    members = mesh.world.replica("a")._members
    members.budgets = replace(members.budgets, node_entries=2)
    assert not members.fits(members.peers["b"], 100, 0, mesh.world.replica("a")._clock.now)
    mesh.run(40)

    assert members.peers["b"].quarantine_reason
    assert caplog.messages == []


@pytest.mark.parametrize("mesh", ["b"], indirect=True)
@pytest.mark.parametrize("is_stuck", [True, False])
def test_the_sender_knows_it_if_the_kernel_repeats_its_answer_in_vain(mesh, caplog, is_stuck):
    mesh.traffic = Traffic(answer_is_stuck=is_stuck)
    request = SyncRequest(1, (Want(mesh.world.replica("b").id, 3),))
    mesh.run(2)
    for _ in range(4):
        mesh.stalls.on_sync_request("a", request)
        mesh.run(6)
    assert found() == [(True, True)] * is_stuck

    mesh.loses = lambda _: False
    mesh.run(7)

    assert found() == []
    assert ("a no longer asks in vain" in caplog.text) == is_stuck
