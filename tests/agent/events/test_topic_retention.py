"""An agent stores presence events only while a topic watch could resume from them."""

import signal
import uuid

import pytest

from tests.agent.busy import (
    RARE_COMMITS,
    VISITS,
    ask,
    is_committed,
    received,
    restart,
    visit,
    watch_topic,
)
from tests.agent.harness import Cluster
from tests.agent.restarting import NO_CLIENT_AWAITED
from tests.agent.sites import Sites
from tests.doors.dns_door import DnsDoor
from tests.doors.door import HttpDoor
from tests.waiting import wait_until

DAYS = 3


@pytest.fixture
def cluster():
    with Cluster(settings=NO_CLIENT_AWAITED | {"history.days": str(DAYS)}) as running:
        agent = running.start("a", program=RARE_COMMITS)
        wait_until(lambda: is_committed(agent, "checkpoints", "("))
        yield running


def stores_presence(agent):
    """Stop an agent, and return whether it has stored its latest presence events."""
    keys = [visit(agent) for _ in range(5)]  # even a bystander stores the last event of a commit
    assert agent.stop() == 0
    return all(is_committed(agent, "events", key) for key in keys)


def set_day(cluster, day):
    (new := cluster.directory / "days.new").write_text(str(day))
    new.replace(cluster.directory / "days")


def test_a_bystander_stores_none_also_after_a_restart(cluster):
    assert not stores_presence(cluster["a"])
    assert not stores_presence(cluster.start("a"))


def test_doors_queries_and_service_watches_do_not_count(cluster):
    agent = cluster["a"]
    with HttpDoor(agent.socket) as door, DnsDoor(agent.socket) as dns, agent.raw() as raw:
        dns.line("^ready ")
        for path in ("/ui", "/metrics", "/v1/catalog/services"):
            assert door.ask(path).status == 200
        raw.watch().present()
        raw.ask("presence", topic="room")
    assert not stores_presence(agent)


def test_a_watch_of_another_datacenter_does_not_count():
    with Sites("east", "west", agents=()) as sites:
        watch_topic(sites["east"]["g1"], dc="west")
        assert not any(stores_presence(sites[name]["g1"]) for name in sites.names)


def test_a_token_resumes_exactly_across_clean_restarts(cluster):
    visit(cluster["a"])
    _, token = watch_topic(cluster["a"])
    for _ in range(3):
        visit(cluster["a"])
        restart(cluster, "a")
    assert watch_topic(cluster["a"], token=token)[0] == 3 * VISITS


def test_a_token_resumes_exactly_after_a_kill_right_after_the_first_watch(cluster):
    _, token = watch_topic(cluster["a"])
    visit(restart(cluster, "a", signal.SIGKILL))
    assert watch_topic(restart(cluster, "a"), token=token)[0] == VISITS


@pytest.mark.parametrize("watched", [True, False])
def test_a_leave_keeps_the_last_watch(cluster, watched):
    token = watch_topic(cluster["a"])[1] if watched else None
    visit(cluster["a"])
    ask(cluster["a"], "leave")
    cluster["a"].wait()
    assert stores_presence(cluster.start("a")) == watched
    if watched:
        assert watch_topic(cluster.start("a"), token=token)[0] == VISITS


@pytest.mark.parametrize("watched", ["before", "meanwhile", "never"])
def test_a_state_that_is_read_late_keeps_the_last_watch(cluster, watched):
    if watched == "before":
        watch_topic(cluster["a"])
    cluster["a"].stop()
    (cluster.directory / "boot").write_text(str(uuid.uuid4()))
    (file := cluster["a"].state / "agent.db").chmod(0)
    agent = cluster.start("a", program="tests.agent.programs.bound_by_modes")
    if watched == "meanwhile":
        watch_topic(agent)
    file.chmod(0o600)
    agent.logged("agent.db can be written again")
    assert stores_presence(agent) == (watched != "never")


def test_it_ends_history_days_after_the_last_watch(cluster):
    watch_topic(cluster["a"])
    set_day(cluster, DAYS)
    assert stores_presence(cluster["a"])
    set_day(cluster, DAYS + 1)
    assert not stores_presence(cluster.start("a", program=RARE_COMMITS))


@pytest.mark.parametrize("is_open", [True, False])
def test_only_an_open_watch_extends_that_time(cluster, is_open):
    agent = cluster["a"]
    watch_topic(agent)
    with agent.raw() as raw:
        if is_open:
            raw.watch(topics=["other"]).present()
        set_day(cluster, 2 * DAYS)
        peer = cluster.start("b")
        wait_until(lambda: received(peer, "Heartbeat"))  # the same tick renews the time
    assert stores_presence(agent) == is_open
