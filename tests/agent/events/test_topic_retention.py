"""Presence events are stored while they are few. Saved topic tokens always give the right list."""

import signal

import pytest

from discoagent import Disco
from discoagent.agent.events.log_store import STORED_PRESENCE_BURST
from tests.agent.busy import (
    RARE_COMMITS,
    VISITS,
    ask,
    is_committed,
    join_all,
    restart,
    users,
    visit,
    watch_topic,
)
from tests.agent.harness import Cluster
from tests.agent.restarting import NO_CLIENT_AWAITED
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

CROWD = [f"user-{number}" for number in range(3 * STORED_PRESENCE_BURST)]


@pytest.fixture
def cluster():
    with Cluster(settings=NO_CLIENT_AWAITED) as running:
        yield running


@pytest.mark.quick
def test_a_token_resumes_exactly_across_clean_restarts(cluster):
    visit(cluster.start("a", program=RARE_COMMITS))
    _, token = watch_topic(cluster["a"])
    for _ in range(3):
        visit(cluster["a"])
        restart(cluster, "a")
    assert watch_topic(cluster["a"], token=token)[0] == 3 * VISITS


def test_a_token_resumes_exactly_after_a_kill_right_after_the_first_watch(cluster):
    agent = cluster.start("a", program=RARE_COMMITS)
    wait_until(lambda: is_committed(agent, "checkpoints", "("))
    _, token = watch_topic(agent)
    visit(restart(cluster, "a", signal.SIGKILL))
    assert watch_topic(restart(cluster, "a"), token=token)[0] == VISITS


def test_calm_events_survive_a_kill_even_if_no_topic_was_watched(cluster):
    agent = cluster.start("a")
    with agent.raw() as raw:
        token = next(raw.watch()).token
    visit(agent)
    join_all(agent, ["the-last"])
    wait_until(lambda: is_committed(agent, "events", "the-last"))
    assert watch_topic(restart(cluster, "a", signal.SIGKILL), token=token)[0] == [*VISITS, "added"]


def test_a_token_resumes_exactly_after_a_leave(cluster):
    _, token = watch_topic(cluster.start("a"))
    visit(cluster["a"])
    ask(cluster["a"], "leave")
    cluster["a"].wait()
    assert watch_topic(cluster.start("a"), token=token)[0] == VISITS


def test_a_busy_agent_resumes_exactly_after_a_clean_restart(cluster):
    _, token = watch_topic(cluster.start("a"))
    join_all(cluster["a"], CROWD, "lobby")
    visit(cluster["a"])
    assert watch_topic(restart(cluster, "a"), token=token)[0] == VISITS


def test_a_kill_of_a_busy_agent_loses_no_meta_and_shows_no_removal(cluster):
    agent = cluster.start("a")
    _, token = watch_topic(agent)
    with Disco(agent.socket, timeout=DEADLINE) as disco, disco.watch_presence("room") as watch:
        assert next(watch).kind == "synced"
        join_all(agent, CROWD)
        agent = restart(cluster, "a", signal.SIGKILL)

        assert users(agent, "room") == set(CROWD)
        kinds, _ = watch_topic(agent, token=token)
        # If the kill precedes the first commit of thinned events, the log ends with unthinned ones.
        logged = ["added"] * kinds.index("reset")
        assert kinds == [*logged, "reset"] + ["added"] * len(CROWD)
        events = [next(watch) for _ in CROWD]
        assert {(it.kind, it.key) for it in events} == {("added", key) for key in CROWD}
        join_all(agent, ["the-last"])
        assert next(watch).key == "the-last"
