"""Real agents hold presence changes back in a busy cluster, and urgent work releases them."""

import signal
import sys
import time
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from discoagent import Disco
from discoagent.agent.driver import Driver
from discoagent.agent.events.resume import REACH_SECONDS
from discoagent.core.batching import PAUSE_MAX, PUSHES_PER_SECOND
from discoagent.core.entry import Cause, Entry, Kind
from discoagent.model.check import Check
from tests.agent.busy import (
    WAIT_MS,
    ask,
    batching_cluster,
    hold_join,
    keep_busy,
    received,
    sync,
    users,
    watch_topic,
)
from tests.agent.busy_workers import replace_workers
from tests.agent.harness import Cluster
from tests.agent.restarting import NO_CLIENT_AWAITED, Witness, mark, told
from tests.agent.virtual_clock import VirtualClock
from tests.core.cluster import Cluster as Replicas
from tests.core.vocabulary import record
from tests.processes import Running
from tests.waiting import DEADLINE, until, wait_until

pytestmark = pytest.mark.thorough

OWNER = """
import signal, sys
from discoagent import Disco
disco = Disco(sys.argv[1], timeout=30)
meta = disco.track("owned", "bob")
print("ready", flush=True)
signal.pause()
"""


@pytest.fixture(scope="module")
def cluster():
    with batching_cluster() as running:
        yield running


def repairs(cluster):
    agents = cluster.agents.values()
    return {
        (it.node, kind): received(it, kind) for it in agents for kind in ("SyncRequest", "Digest")
    }


@contextmanager
def releasing(cluster):
    """Hold a join back, and expect that the block causes its push."""
    before, topic = repairs(cluster), hold_join(cluster)
    yield topic
    wait_until(lambda: all(users(cluster[node], topic) == {"ann"} for node in "bcd"))
    assert repairs(cluster) == before


async def test_the_timer_pushes_each_batch_without_another_turn():
    """In a real agent, the next tick would hide a missing timer."""
    replica = Replicas().bare("a", record=record())
    driver = Driver(replica, VirtualClock(lambda: 0.0))
    driver.start(SimpleNamespace(write_ahead=lambda: 0))
    replica.flush(0.0)
    for node in "bcd":
        replica.batching.heard(node, 0.0)
    for user in ("ann", "bob"):
        driver.put(Entry(Kind.PRESENCE, "room", user, b"owner", b""), Cause("registered", b"", 1))
        driver.end_turn()
        assert replica.unpushed
        await until(lambda: not replica.unpushed)


@pytest.mark.release_only
def test_a_join_arrives_after_the_pause(cluster):
    began = time.monotonic()
    mark(cluster, "b", "begins-the-pause")
    sync(cluster["b"])
    ask(cluster["b"], "track", topic="timed", key="ann")
    wait_until(lambda: users(cluster["c"], "timed"))
    assert time.monotonic() - began >= PAUSE_MAX


def test_a_registration_and_a_health_change_release_the_batch(cluster):
    with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        with releasing(cluster):
            disco.register("web", id="checked", static=True, check=Check.ttl("1h"))
        with releasing(cluster):
            ask(cluster["a"], "ttl", id="checked", word="pass")


@pytest.mark.quick
def test_wait_seen_releases_the_batch(cluster):
    with releasing(cluster) as topic:
        sync(cluster["a"])
        assert users(cluster["b"], topic) == {"ann"}


@pytest.mark.parametrize("node", "ab")
def test_converged_on_any_host_releases_the_batch(cluster, node):
    with releasing(cluster) as topic:
        answer = ask(cluster[node], "converged", wait_ms=WAIT_MS)
        assert {state for _, state, _ in answer["nodes"]} == {"same"}
        if node == "a":  # `b` waits only for changes that it knows, so the push may arrive later
            assert users(cluster["b"], topic) == {"ann"}


def test_the_kill_of_an_owner_releases_the_batch(cluster):
    with Running([sys.executable, "-c", OWNER, cluster["a"].socket]) as owner:
        owner.line("^ready$")
        sync(cluster["a"])
        assert users(cluster["b"], "owned") == {"bob"}
        with releasing(cluster):
            owner.signal(signal.SIGKILL)
    assert not users(cluster["b"], "owned")


def test_only_a_broadcast_on_its_topic_releases_the_batch(cluster):
    ask(cluster["a"], "broadcast", topic="other", event="first")  # changes the member record
    sync(cluster["a"])
    with releasing(cluster) as topic:
        ask(cluster["a"], "broadcast", topic="other", event="hello")
        sync(cluster["b"])
        assert not users(cluster["b"], topic)
        ask(cluster["a"], "broadcast", topic=topic, event="hello")


def test_local_watches_and_queries_do_not_wait(cluster):
    with cluster["a"].raw() as raw:
        events = raw.watch("none", topics=[])
        events.present()
        assert users(cluster["a"], hold_join(cluster)) == {"ann"}
        assert next(events).kind == "added"


def test_another_agent_waits_for_the_held_changes_of_a_token(cluster):
    assert REACH_SECONDS > PAUSE_MAX
    topic = hold_join(cluster)
    _, token = watch_topic(cluster["a"], topic)
    with cluster["b"].raw() as raw:
        events = raw.watch(topics=[topic], token=token)
        raw.ask("ping")
        sync(cluster["b"])
        sync(cluster["a"])
        assert events.present() == []


def test_channels_workers_that_start_and_stop_lose_no_job(cluster):
    replace_workers(cluster)


def test_a_channels_reader_that_stops_in_a_running_process_releases_the_batch(cluster):
    with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        with releasing(cluster):
            reader = disco.track("channels:any:readers", "jobs")
        with releasing(cluster):
            reader.close()


def test_a_stop_releases_the_batch():
    with batching_cluster() as cluster:
        topic = hold_join(cluster)
        assert cluster["a"].stop() == 0
        wait_until(lambda: users(cluster["b"], topic) == {"ann"})


def test_a_kill_loses_no_acknowledged_change_and_causes_no_false_removal():
    with batching_cluster() as cluster, Witness(cluster["a"].socket) as witness:
        for node in "ab":
            mark(cluster, node, f"of-{node}")
        witness.until("added", "of-b")
        topic = hold_join(cluster)

        cluster["a"].stop(signal.SIGKILL)
        mark(cluster, "b", "meanwhile")
        cluster.start("a")

        wait_until(lambda: all(users(cluster[node], topic) == {"ann"} for node in "ab"))
        witness.until("added", "meanwhile")
        mark(cluster, "a", "end")
        changes = [it[:2] for it in told(witness.until("added", "end"))]
        assert changes == [("added", it) for it in ("of-a", "of-b", "meanwhile")]


@pytest.mark.release_only
def test_the_shipped_constants_save_messages_and_cause_no_repair():
    with Cluster(*"abcd", settings=NO_CLIENT_AWAITED) as cluster:
        ask(cluster["a"], "converged", wait_ms=WAIT_MS)
        before, deltas = repairs(cluster), received(cluster["a"], "DeltaMessage")
        began = time.monotonic()
        keep_busy(list(cluster.agents.values()), heartbeats=5)
        deltas = received(cluster["a"], "DeltaMessage") - deltas
        # The margin is for heartbeats, and for the time until the peers count as busy.
        assert deltas < 1.5 * PUSHES_PER_SECOND * (time.monotonic() - began)
        assert repairs(cluster) == before
