"""Evidence after a fault: the signs, their times and their paths."""

from typing import Any

import pytest

from discoagent.core.timing import TICK
from tests.lab.cluster import now, running
from tests.lab.hosts import Host
from tests.lab.timings import DOWN_AFTER
from tests.lab.waiting import SLACK, until


def evidence(host: Host, node: str) -> Any:
    """Return what a host's agent knows of another now."""
    return host.why(node)["evidence"]


def newer_report(host: Host, node: str) -> Any:
    """Return the evidence if a peer has reported a later heartbeat than the last that arrived."""
    found = evidence(host, node)
    return found if found["told_by"] and found["told_ms"] < found["spoke_ms"] else None


@pytest.mark.lab
def test_a_cut_and_a_death() -> None:
    """A node that only peers reach is alive by their reports; a dead one was silent to all that
    were asked.
    """
    with running(3) as cluster:
        first, second, _ = cluster.hosts
        cluster.lab.cut(1, 2)
        told = until(lambda: newer_report(first, "h2"), "h3 to tell of h2")
        assert told["told_by"] == "h3"
        assert first.states()["h2"] == "alive"
        cluster.lab.heal()
        until(lambda: not newer_report(first, "h2"), "h1 to hear h2")
        until(lambda: not newer_report(second, "h1"), "h2 to hear h1")

        begin = now()
        cluster.lose_power(3)
        for host in (first, second):
            host.app.wait_for("removed", "web/web-80@h3", begin, DOWN_AFTER + SLACK)
            found = host.why("h3")
            assert found["state"] == "down"
            assert found["clears"] is not None
            last = found["changes"][-1]
            assert last["reason"].startswith("silent for 4.")
            assert last["evidence"]["port"] == "silent"
            assert last["evidence"]["silence_ms"] >= 1_000 * DOWN_AFTER
            # The silence counts from up to a tick earlier if the witness read the heartbeat sooner.
            assert last["evidence"]["spoke_ms"] >= 1_000 * (DOWN_AFTER - TICK)
            (witness,) = last["evidence"]["witnesses"]
            assert witness["node"] == ("h2" if host is first else "h1")
            assert witness["heard_ms"] > 1_000 * (DOWN_AFTER - 1)


@pytest.mark.lab
def test_an_agent_that_hangs() -> None:
    """Its kernel accepts for it, and it sends nothing: the agent is gone, its host runs."""
    with running(3) as cluster:
        first = cluster[1]
        cluster[3].freeze()
        until(lambda: first.states()["h3"] == "restarting", "h3 to be taken for restarting")
        # A peer may have seen it first, and reported it to h1 before its own dial was over.
        until(lambda: first.why("h3")["evidence"]["port"] == "mute", "h1's own dial")
        found = first.why("h3")
        cluster[3].thaw()
        until(lambda: first.states()["h3"] == "alive", "h3 to be alive")

        assert found["state"] == "restarting"
        assert found["evidence"]["silence_ms"] > 1_000
        assert "its agent starts again" in found["clears"]
        assert found["due_ms"] > 0
        states = [change["after"] for change in first.why("h3")["changes"]]
        assert states[-1] == "alive"
        assert "restarting" in states


@pytest.mark.lab
def test_ends_of_an_agent_whose_host_runs() -> None:
    """The port refuses after a kill; a leave is announced by the node itself."""
    with running(4, "--set", "timing.restart_grace=0s") as cluster:
        first = cluster[1]
        cluster.kill_agents(3, lost=False)
        until(lambda: first.states()["h3"] == "down", "h3 to be down")
        cluster[4].leave()
        until(lambda: first.states()["h4"] == "left", "h4 to have left")
        killed, gone = (first.why(node)["changes"][-1] for node in ("h3", "h4"))

        assert killed["evidence"]["port"] == "refused" or killed["evidence"]["refused_by"]
        assert gone["reason"] == "it left the cluster"


@pytest.mark.lab
def test_a_split_and_its_end() -> None:
    """Each side reports the silent nodes; afterwards, the sign that made a node alive again."""
    with running(4) as cluster:
        first = cluster[1]
        cluster.lab.split({1, 2}, {3, 4})
        until(lambda: first.states()["h3"] in ("down", "suspect"), "h3 to be silent")
        silent = first.why("h3")
        cluster.lab.heal()
        cluster.wait_until_known()
        back = first.why("h3")["changes"][-1]

        assert silent["evidence"]["silence_ms"] > 1_900
        assert silent["evidence"]["port"] in ("silent", None)
        assert silent["clears"] is not None
        assert back["after"] == "alive"
        assert back["evidence"]["spoke_ms"] < 3_000
