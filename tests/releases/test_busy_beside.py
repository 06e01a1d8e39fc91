"""Busy agents beside 0.8.0, which pushes and stores each presence change."""

import pytest

from discoagent import Disco
from tests.agent.busy import (
    VISITS,
    WAIT_MS,
    ask,
    batching_cluster,
    keep_busy,
    restart,
    users,
    visit,
    watch_topic,
)
from tests.agent.busy_workers import replace_workers
from tests.agent.harness import Cluster
from tests.agent.restarting import NO_CLIENT_AWAITED, mark, told
from tests.releases.known import RELEASES
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.releases


@pytest.fixture
def earlier(code_of):
    return code_of(next(it for it in RELEASES if it.version == "0.8.0"))


def test_its_channels_workers_lose_no_job(earlier):
    with batching_cluster() as cluster:
        replace_workers(cluster, earlier.environment)


@pytest.mark.parametrize("after_rollback", [False, True])
def test_its_token_resumes_exactly_after_the_upgrade(earlier, after_rollback):
    with Cluster(settings=NO_CLIENT_AWAITED) as cluster:
        if after_rollback:
            visit(cluster.start("a"))
            cluster["a"].stop()
        _, token = watch_topic(cluster.start("a", tree=earlier.root))
        for _ in range(3):
            visit(cluster["a"])
            restart(cluster, "a")
        assert watch_topic(cluster["a"], token=token)[0] == 3 * VISITS


def test_a_mixed_cluster_agrees_and_each_release_opens_the_state_of_the_other(earlier):
    with Cluster("a", "b", "c", settings=NO_CLIENT_AWAITED) as cluster:
        assert cluster.start("d", tree=earlier.root).status()["version"] == earlier.version
        cluster.wait_acquainted()
        mark(cluster, "b", "brief")
        joined = keep_busy(list(cluster.agents.values()), heartbeats=2)
        ask(cluster["b"], "deregister", id="brief")
        answer = ask(cluster["b"], "converged", wait_ms=WAIT_MS)
        assert {state for _, state, _ in answer["nodes"]} == {"same"}

        for node, tree in (("a", earlier.root), ("d", None)):
            agent = restart(cluster, node, tree=tree)
            with Disco(agent.socket, timeout=DEADLINE) as disco:
                assert told(disco.history()) == [
                    ("added", "brief", "registered"),
                    ("removed", "brief", "deregistered"),
                ]
        wait_until(lambda: all(users(it, "room") == joined for it in cluster.agents.values()))
