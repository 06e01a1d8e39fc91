"""A busy agent commits rarely, unless a restart or a reader needs the data."""

import signal
import time
from datetime import UTC, datetime

import pytest

from discoagent import Disco
from discoagent.agent.stored.persistence import (
    COMMIT_BURST,
    COMMIT_INTERVAL,
    WRITE_AFTER,
    CommitPace,
)
from tests.agent.busy import RARE_COMMITS, ask, is_committed, restart, visit
from tests.agent.harness import Cluster
from tests.agent.programs.rare_commits import EVENTS_KEPT
from tests.agent.restarting import NO_CLIENT_AWAITED, mark, told
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


def delays(pace, now, count):
    found = []
    for _ in range(count):
        found.append(pace.delay(now))
        now += found[-1]
        pace.committed(now)
    return found


@pytest.mark.quick
def test_a_burst_is_prompt_after_each_quiet_time():
    pace = CommitPace()
    for now in (0.0, 1_000.0):
        found = delays(pace, now, COMMIT_BURST + 4)
        assert found.count(WRITE_AFTER) == COMMIT_BURST
        assert found[-3:] == pytest.approx([COMMIT_INTERVAL] * 3)


def test_urgent_commits_leave_no_debt():
    pace = CommitPace()
    for _ in range(10 * COMMIT_BURST):
        pace.committed(0.0)
    assert pace.delay(0.0) == COMMIT_INTERVAL


@pytest.fixture
def cluster():
    """An agent whose instance `pending` is only in the ledger."""
    with Cluster(settings=NO_CLIENT_AWAITED) as running:
        agent = running.start("a", program=RARE_COMMITS)
        wait_until(lambda: is_committed(agent, "checkpoints", "("))
        mark(running, "a", "pending")
        yield running


@pytest.mark.quick
def test_a_change_waits_for_its_commit_until_the_stop(cluster):
    time.sleep(5 * WRITE_AFTER)
    assert not is_committed(cluster["a"], "entries", "pending")
    cluster["a"].stop()
    assert all(is_committed(cluster["a"], table, "pending") for table in ("entries", "events"))


def test_a_new_and_a_departed_peer_are_committed_at_once(cluster):
    peer = cluster.start("peer")
    wait_until(lambda: is_committed(cluster["a"], "peers", peer.bind))
    ask(peer, "leave")
    peer.wait()
    wait_until(lambda: not is_committed(cluster["a"], "peers", peer.bind))


def test_a_change_that_the_ledger_refuses_is_committed_before_its_answer(cluster):
    (cluster.directory / "no-ledger").touch()
    mark(cluster, "a", "refused")
    assert is_committed(cluster["a"], "entries", "refused")


def test_a_file_that_returns_is_written_at_once(cluster):
    restart(cluster, "a", program=RARE_COMMITS)  # so that no waiting batch has the instance
    (cluster["a"].state / "agent.db").unlink()
    cluster["a"].logged("can be written again")
    wait_until(lambda: is_committed(cluster["a"], "entries", "pending"))


def service_token(agent):
    with agent.raw() as raw:
        return raw.watch().until(lambda it: it.kind == "synced").token


def resumed(agent, token):
    with agent.raw() as raw:
        return [it[:2] for it in told(raw.watch(token=token).present())]


def test_a_token_beyond_the_log_of_a_killed_agent_leads_to_the_right_state(cluster):
    token = service_token(cluster["a"])
    mark(cluster, "a", "later")
    ask(cluster["a"], "deregister", id="pending")
    agent = restart(cluster, "a", signal.SIGKILL)
    assert resumed(agent, token) == [("reset", ""), ("added", "later")]


@pytest.mark.parametrize("reader", ["history", "why", "at", "watch"])
def test_readers_get_uncommitted_events_that_have_left_memory(cluster, reader):
    token = service_token(cluster["a"])
    # Only the log can serve a token of an earlier incarnation.
    agent = restart(cluster, "a", program=RARE_COMMITS)
    visit(agent)
    mark(cluster, "a", "brief")
    visit(agent)
    then = datetime.now(UTC)
    time.sleep(0.002)  # the log counts milliseconds
    ask(agent, "deregister", id="brief")
    for _ in range(EVENTS_KEPT):
        visit(agent)
    brief = [("added", "brief"), ("removed", "brief")]

    def check(agent):
        with Disco(agent.socket, timeout=DEADLINE) as disco:
            match reader:
                case "history":
                    assert [it[:2] for it in told(disco.history())] == [
                        ("added", "pending"),
                        *brief,
                    ]
                case "why":
                    assert [it[:2] for it in told(disco.history("brief"))] == brief
                    ask(agent, "history", id="brief", last=True)  # refused for an unknown id
                case "at":
                    assert {it.id for it in disco.at(then)} == {"pending", "brief"}
                case "watch":
                    assert resumed(agent, token) == brief

    check(agent)
    check(restart(cluster, "a"))
