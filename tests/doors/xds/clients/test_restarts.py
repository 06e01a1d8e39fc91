"""Real clients lose no call while an agent or the door restarts, and follow changes afterwards."""

import signal

import pytest

from tests.doors.xds.clients.fleet import PORTS, at
from tests.waiting import wait_until

pytestmark = pytest.mark.doors
A, B, C, D = PORTS


@pytest.mark.release_only
def test_restarts_of_the_agents_and_of_the_door(own_fleet):
    fleet = own_fleet
    callers = fleet.calling("web", [A, B])

    def is_followed():
        with fleet.register("web", C):
            callers.settle(at(A, B, C))
        callers.settle(at(A, B))

    for node, number in (
        ("near", signal.SIGTERM),
        ("near", signal.SIGKILL),
        ("far", signal.SIGTERM),
    ):
        fleet.cluster[node].stop(number)
        callers.settle(at(A, B))
        fleet.cluster.start(node)
        is_followed()
        assert callers.failures == {}, f"{number.name} to {node}"

    for number in (signal.SIGTERM, signal.SIGKILL):
        fleet.door.signal(number)
        fleet.door.code()
        callers.settle(at(A, B))
        fleet.start_door()
        is_followed()
        assert callers.failures == {}, f"{number.name} to the door"


def test_an_agent_that_restarts_alone(own_fleet):
    """The other agent is silent, but its instances answer."""
    fleet = own_fleet
    callers = fleet.calling("web", [A, B], parallel=1)
    only_far = fleet.calling("db", [D], ["grpcio", "envoy"], parallel=1)

    fleet.cluster["near"].stop()
    fleet.cluster["far"].signal(signal.SIGSTOP)
    try:
        near = fleet.cluster.start("near")
        with near.raw() as asker:
            wait_until(lambda: near.status()["alone"] and not asker.list("web"))
            asker.register("web", port=C, address="127.0.0.1")
        callers.settle(at(C))

        fleet.door.signal(signal.SIGTERM)  # its successor has never known the other node
        fleet.door.code()
        fleet.start_door()
        fleet.door.line("keep the endpoints of db")
        with near.raw() as asker:
            asker.register("web", id="new", port=B, address="127.0.0.1")
        callers.settle(at(B, C))
        only_far.settle(at(D))
    finally:
        fleet.cluster["far"].signal(signal.SIGCONT)
    callers.settle(at(A, B, C))
    only_far.settle(at(D))

    assert callers.failures == only_far.failures == {}
