"""Neither a client nor a peer learns of a change that a kill of the agent would undo."""

import signal
from collections.abc import Iterator

import pytest

from tests.agent.harness import AgentProcess, Cluster
from tests.agent.restarting import Witness, mark, told
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Two agents; the database of a takes no change."""
    with Cluster("b") as running:
        start_gated(running)
        running.wait_acquainted()
        yield running


def start_gated(cluster: Cluster) -> AgentProcess:
    agent = cluster.start("a", program="tests.agent.programs.gated_file")
    (agent.state / "gate").touch()
    return agent


def kill_and_start(cluster: Cluster) -> None:
    cluster["a"].stop(signal.SIGKILL)
    for name in ("gate", "no-ledger"):
        (cluster["a"].state / name).unlink(missing_ok=True)
    start_gated(cluster)


def test_killed_before_its_changes_are_in_the_file(cluster: Cluster) -> None:
    """Acknowledged or visible registrations are there again; ended ones are not."""
    with Witness(cluster["b"].socket, "s") as b:
        with cluster["a"].raw() as asker:
            asker.register("s", id="answered", lifetime=["static"])
            asker.send("register", service="s", id="seen", lifetime=["static"])
            b.until("added", "seen")
        kill_and_start(cluster)
        with cluster["a"].raw() as asker:
            assert {it.id for it in asker.list("s")} == {"answered", "seen"}
            asker.ask("deregister", id="s/answered")
            asker.send("deregister", id="s/seen")
            b.until("removed", "seen")
        kill_and_start(cluster)
        with cluster["a"].raw() as asker:
            assert asker.list("s") == []
            asker.register("s", id="end", lifetime=["static"])
        assert len(b.until("added", "end")) == 4


@pytest.mark.parametrize("killed", [True, False])
def test_a_peer_that_asks_gets_no_change_that_waits_for_the_file(
    cluster: Cluster, killed: bool
) -> None:
    """The next heartbeat shows the peer that it lacks a change, whose push still waits."""
    a = cluster["a"]

    def requests() -> int:
        return a.status()["counters"].get("received.SyncRequest", 0)

    with Witness(cluster["b"].socket) as b, a.raw() as asker:
        mark(cluster, "a", "begin")
        b.until("added", "begin")
        (a.state / "no-ledger").touch()
        before = requests()
        asker.send("register", service="s", id="x", lifetime=["static"])
        wait_until(lambda: requests() > before)
        if killed:
            kill_and_start(cluster)
        else:
            (a.state / "gate").unlink()
        mark(cluster, "a", "end")

        expected = [] if killed else [("added", "x", "registered")]
        assert told(b.until("added", "end"))[1:] == expected
