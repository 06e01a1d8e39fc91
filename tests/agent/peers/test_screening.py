"""An agent screens its peers' ports after a crash, and not after a clean stop."""

import shutil
import signal

import pytest

from tests.agent.harness import Cluster
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

LOGGING = "tests.agent.programs.logs_screenings"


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


def test_the_dial_of_a_stored_peer_counts_as_its_screening():
    """A far peer has no round trip to spare. It is stopped at first, or its Hello might lead."""
    with Cluster("a", "b") as cluster:
        a = cluster["a"]
        cluster["b"].stop()  # stores its peer
        cluster.start("b", join=[]).stop(signal.SIGKILL)
        a.process.send_signal(signal.SIGSTOP)
        try:
            b = cluster.start("b", join=[], ready=False, program=LOGGING)
            b.logged(f"admitted {a.bind}")
        finally:
            a.process.send_signal(signal.SIGCONT)
        host, _, port = a.bind.rpartition(":")
        b.logged(f"screening {host}:{int(port) + 1}")

        assert not [it for it in b.lines if f"screening {a.bind}" in it]


def test_a_later_incarnation_of_the_process_screens_too():
    with Cluster("a", "b") as cluster:
        cluster["b"].stop(signal.SIGKILL)
        shutil.rmtree(cluster["b"].state)
        cluster.start("b", program="tests.agent.programs.year_ago")
        cluster["b"].logged("starting a higher incarnation")
        cluster.wait_acquainted()

        newcomer = cluster.start("c")
        wait_until(lambda: screenings_at(newcomer) == 1)
