"""`doctor` examines a limited number of peers, and chooses those that matter."""

import signal

import pytest

from discoagent.agent.operator.doctor import PEERS_MAX, peers_to_examine
from discoagent.core.effects import NodeState
from discoagent.core.entry import ReplicaId
from discoagent.core.member_reports import MemberView
from discoagent.core.messages import Farewell, Parting
from discoagent.mesh.sockets import routing_id
from tests.agent.harness import Cluster
from tests.agent.insider import ANY_USER, Insider
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough


@pytest.mark.release_only
@pytest.mark.timeout(600)  # 100 handshakes in a row
def test_a_dead_host_beside_100_nodes_that_have_left():
    with (
        Cluster("a", "z", settings={**ANY_USER, "timing.restart_grace": "0s"}) as cluster,
        cluster["a"].raw() as asker,
    ):
        cluster["z"].stop(signal.SIGKILL)
        wait_until(lambda: asker.states()["z"] == "down")
        for node in (f"pod-{it}" for it in range(100)):
            with Insider(cluster["a"], None, node) as pod:
                pod.connect(routing_id(pod.id))
                pod.join()
                pod.send(Farewell(Parting.LEAVE))
                pod.until(lambda node=node: asker.states()[node] == "left")

        (found,) = (it for it in cluster["a"].findings() if it[0].startswith("peer "))

    assert found[:2] == ("peer z", "problem")
    assert found[2].startswith("it is down")


def view(node, state, heard=0.0, **more):
    return MemberView(ReplicaId(node, 1), "", state, 0, heard, None, **more)


def test_peers_in_trouble_are_examined_in_a_large_cluster():
    crowd = [view(f"host-{it}", NodeState.ALIVE) for it in range(100)]
    troubled = [view("y", NodeState.DOWN, 9.0), view("z", NodeState.ALIVE, quarantined="entries")]

    assert peers_to_examine(crowd + troubled) == crowd[: PEERS_MAX - 2] + troubled


def test_old_deaths_hide_neither_a_running_peer_nor_a_new_death():
    crowd = [view(f"pod-{it}", NodeState.DOWN, 600.0) for it in range(100)]
    hosts = [view("y", NodeState.ALIVE), view("z", NodeState.DOWN, 9.0)]

    assert peers_to_examine(crowd + hosts) == crowd[: PEERS_MAX - 2] + hosts
