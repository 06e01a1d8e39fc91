"""An agent screens its peers' ports after a crash, and not after a clean stop."""

import shutil
import signal

from tests.agent.harness import Cluster
from tests.waiting import wait_until


def screenings_at(agent):
    """Only a screening connects to the port of the heartbeats without a handshake."""
    return agent.status()["counters"].get("mesh.pub.handshake", 0)


def wait_until_heard(agent):
    """Wait for a further heartbeat, which follows the screening of its port."""
    before = agent.status()["counters"].get("received.Heartbeat", 0)
    wait_until(lambda: agent.status()["counters"].get("received.Heartbeat", 0) > before)


def test_only_a_start_after_a_crash_screens():
    with Cluster("a", "b", settings={"timing.heartbeat_interval": "100ms"}) as cluster:
        seen = []
        for number in (signal.SIGTERM, signal.SIGKILL, signal.SIGTERM):
            cluster["b"].stop(number)
            wait_until_heard(cluster.start("b"))
            seen.append(screenings_at(cluster["a"]))

        assert seen == [0, 1, 1]
        assert cluster["a"].findings() == []


def test_a_later_incarnation_of_the_process_screens_too():
    with Cluster("a", "b") as cluster:
        cluster["b"].stop(signal.SIGKILL)
        shutil.rmtree(cluster["b"].state)
        cluster.start("b", program="tests.agent.programs.year_ago")
        cluster["b"].logged("starting a higher incarnation")
        cluster.wait_acquainted()

        newcomer = cluster.start("c")
        wait_until(lambda: screenings_at(newcomer) == 1)
