"""An agent that is restarted, killed or stopped: held registrations and watches go on."""

import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator

import pytest

from discoagent.agent.stored.tombstones import TOMBSTONES_MAX
from discoagent.client import Disco, Registration, Spec
from discoagent.errors import AgentUnavailable, NoInstance, TimeoutExpired
from discoagent.model.instance import Event
from tests.agent.constants import ROOM, SMALL_BATCHES
from tests.agent.harness import Cluster
from tests.client.blocking import Connect
from tests.leaks import keepers
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Return one agent."""
    with Cluster("a") as cluster:
        yield cluster


@pytest.fixture
def disco(cluster: Cluster) -> Iterator[Disco]:
    with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        yield disco


def shown(event: Event) -> tuple[str, str | None]:
    """Return an event's kind and the id it is about."""
    instance = event.instance or event.before
    return event.kind, instance.id if instance else None


def ids(disco: Disco, service: str) -> set[str]:
    """Return what is listed of a service."""
    return {it.id for it in disco.list(service)}


def test_an_address_that_was_set_by_name_survives_a_lost_state(
    cluster: Cluster, connect: Connect
) -> None:
    with connect(cluster["a"].socket, timeout=DEADLINE) as disco:
        disco.register("web", id="w", address="192.0.2.1")
        disco.update("web/w", address="192.0.2.2")
        cluster["a"].kill()
        shutil.rmtree(cluster["a"].state)
        cluster.start("a")

        assert [it.address for it in wait_until(disco.list)] == ["192.0.2.2"]


@pytest.mark.quick
def test_a_restart_is_no_event_on_any_agent(connect: Connect) -> None:
    with (
        Cluster("a", "b") as cluster,
        connect(cluster["a"].socket, timeout=DEADLINE) as disco,
        Disco(cluster["b"].socket, timeout=DEADLINE) as elsewhere,
    ):
        links: list[bool] = []
        held = [
            disco.register("web", id="process", port=80, meta={"a": "b"}),
            disco.register("web", id="lease", ttl="30s"),
            disco.register("web", id="static", static=True),
        ]
        held[0].update(tag="late")
        elsewhere.register("db", id="remote")
        wait_until(lambda: len(elsewhere.list()) == len(disco.list()) == 4)
        wait_until(lambda: bool(elsewhere.list("web", tag="late")))
        before = elsewhere.list()
        near, far = disco.watch(on_link=links.append), elsewhere.watch()
        for watch in (near, far):
            assert [next(watch).kind for _ in range(5)] == ["added"] * 4 + ["synced"]

        for number in (signal.SIGKILL, signal.SIGTERM):
            links.clear()
            cluster["a"].stop(number)
            with pytest.raises(AgentUnavailable):
                disco.list()
            cluster.start("a")
            wait_until(lambda: ids(disco, "web") == {"process", "lease", "static"})
            disco.register("mark", id=str(number))

            assert [shown(next(watch)) for watch in (near, far)] == [("added", str(number))] * 2
            assert links == [False, True]
        assert [it.lost for it in held] == [None] * 3
        assert [(it.name, it.ref) for it in elsewhere.list("web", "db")] == [
            (it.name, it.ref) for it in before
        ]


def test_a_watch_shows_what_changed_while_its_agent_was_away() -> None:
    with (
        Cluster("a", "b") as cluster,
        Disco(cluster["a"].socket, timeout=DEADLINE) as disco,
        Disco(cluster["b"].socket, timeout=DEADLINE) as elsewhere,
    ):
        ends = elsewhere.register("s", id="ends")
        changes = elsewhere.register("s", id="changes", port=1)
        elsewhere.register("s", id="stays")
        wait_until(lambda: len(disco.list("s")) == 3)
        watch = disco.watch("s")
        assert [next(watch).kind for _ in range(4)] == ["added"] * 3 + ["synced"]

        cluster["a"].kill()
        ends.close()
        changes.update(port=2)
        elsewhere.register("s", id="comes")
        cluster.start("a")

        events = [next(watch) for _ in range(3)]
        assert sorted(map(shown, events)) == [
            ("added", "comes"),
            ("removed", "ends"),
            ("updated", "changes"),
        ]
        (updated,) = [event for event in events if event.kind == "updated"]
        assert updated.before is not None
        assert updated.instance is not None
        assert (updated.before.port, updated.instance.port) == (1, 2)


def test_all_agents_are_killed_and_come_back_one_after_the_other() -> None:
    """The first serves alone at first, and does not know what the other has."""
    with (
        Cluster("a", "b") as cluster,
        Disco(cluster["a"].socket, timeout=DEADLINE) as disco,
        Disco(cluster["b"].socket, timeout=DEADLINE) as elsewhere,
    ):
        elsewhere.register("s", id="remote")
        disco.register("s", id="local")
        wait_until(lambda: len(disco.list("s")) == 2)
        watch = disco.watch("s")
        assert [next(watch).kind for _ in range(3)] == ["added", "added", "synced"]

        for node in ("a", "b"):
            cluster[node].kill()
        cluster.start("a")
        assert ids(disco, "s") <= {"local"}
        cluster.start("b")
        wait_until(lambda: ids(disco, "s") == {"local", "remote"})
        disco.register("s", id="end")

        assert shown(next(watch)) == ("added", "end")


def test_an_instance_whose_client_ended_meanwhile_is_gone(cluster: Cluster, disco: Disco) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as owner:
        disco.register("s", id="gone", pid=owner.pid)
        watch = disco.watch("s")
        assert [next(watch).kind for _ in range(2)] == ["added", "synced"]
        cluster["a"].kill()
        owner.kill()
    cluster.start("a")

    event = next(watch)

    assert shown(event) == ("removed", "gone")


def test_a_change_right_after_a_restart_takes_effect(cluster: Cluster, disco: Disco) -> None:
    """The background may be quicker to register them again, or the caller."""
    held = [disco.register("s", id=str(n), port=1) for n in range(50)]
    for round_ in range(2, 4):
        cluster["a"].kill()
        cluster.start("a")

        for it in held:
            it.update(port=round_)

        assert [it.instance.port for it in held] == [round_] * 50
        wait_until(lambda: len(ids(disco, "s")) == 50)
        assert {it.port for it in disco.list("s")} == {round_}


@pytest.mark.parametrize("total", [2_000, pytest.param(10_000, marks=pytest.mark.soak)])
def test_thousands_are_registered_again(cluster: Cluster, disco: Disco, total: int) -> None:
    results = disco.register_many([Spec("bulk", id=str(n), port=1) for n in range(total)])
    lease = disco.register("lease", ttl="1500ms")
    cluster["a"].kill()
    cluster.start("a")

    wait_until(lambda: {it["service"]: it["total"] for it in disco.services()}.get("bulk") == total)

    assert all(isinstance(it, Registration) and it.lost is None for it in results)
    assert lease.lost is None


def test_one_that_is_closed_while_the_agent_is_away_does_not_come_back(
    cluster: Cluster, connect: Connect
) -> None:
    """With the state of the agent, and without it."""
    with connect(cluster["a"].socket, timeout=DEADLINE) as disco:
        for keeps_state in (True, False):
            closed = disco.register("s", id="closed")
            disco.register("s", id="kept")
            cluster["a"].kill()
            if not keeps_state:
                shutil.rmtree(cluster["a"].state)
            closed.close()
            cluster.start("a")

            wait_until(lambda: ids(disco, "s") == {"kept"})


def test_one_that_is_closed_while_the_agent_hangs_is_gone_when_it_goes_on(cluster: Cluster) -> None:
    agent = cluster["a"]
    with Disco(agent.socket, timeout=1) as disco, Disco(agent.socket, timeout=DEADLINE) as other:
        closed = disco.register("s", id="closed")
        watch = other.watch("s")
        assert [next(watch).kind for _ in range(2)] == ["added", "synced"]
        agent.process.send_signal(signal.SIGSTOP)
        try:
            with pytest.raises(TimeoutExpired, match=agent.socket):
                disco.ping()
            closed.close()
        finally:
            agent.process.send_signal(signal.SIGCONT)

        assert shown(next(watch)) == ("removed", "closed")


def test_a_client_that_is_closed_while_the_agent_is_away_leaves_nothing(
    cluster: Cluster, disco: Disco
) -> None:
    """The agent has restored the entries, as the process runs; another client is not touched."""
    before = keepers()
    with Disco(cluster["a"].socket, timeout=DEADLINE) as closed:
        closed.register("s", id="process")
        closed.register("s", id="lease", ttl="60s")
        closed.register("s", id="anew")
        disco.register("s", id="kept")
        cluster["a"].kill()
    cluster.start("a")
    disco.register("s", id="anew", port=5)

    wait_until(lambda: len(keepers() - before) == 1)

    assert ids(disco, "s") == {"kept", "anew"}


TENANT = """
import sys, time
from discoagent.client import Disco
with Disco(sys.argv[1]) as disco:
    it = disco.register("s", id="x")
    print("held", flush=True)
    while it.lost is None:
        time.sleep(0.02)
    print(type(it.lost).__name__, flush=True)
"""


def test_an_id_that_was_taken_meanwhile_is_lost(cluster: Cluster, disco: Disco) -> None:
    """Its client slept while the agent was restarted without its state, and has lost the id."""
    with subprocess.Popen(
        [sys.executable, "-c", TENANT, cluster["a"].socket],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as tenant:
        assert tenant.stdout is not None
        assert tenant.stdout.readline() == "held\n"
        tenant.send_signal(signal.SIGSTOP)
        cluster["a"].kill()
        shutil.rmtree(cluster["a"].state)
        cluster.start("a")
        mine = disco.register("s", id="x")
        tenant.send_signal(signal.SIGCONT)

        said, logged = tenant.communicate(timeout=DEADLINE)

    assert said == "Conflict\n"
    assert "s/x@a is no longer registered" in logged
    assert disco.get("s/x") == mine.instance


def test_a_wrapper_is_not_warned_that_its_child_has_exited(cluster, connect, caplog):
    with connect(cluster["a"].socket, timeout=DEADLINE) as disco:
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
            disco.register("wrapped", pid=child.pid, wrapper=os.getpid())
            disco.track("room", "alice", pid=child.pid, wrapper=os.getpid())
            plain = disco.register("plain", pid=child.pid)
            cluster["a"].stop()
        cluster.start("a")

        assert wait_until(lambda: [it for it in caplog.messages if "is not running" in it]) == [
            f"{plain.name} is no longer registered: lifetime: process {child.pid} is not running"
        ]


def test_a_watch_of_an_agent_that_never_returns_can_be_closed(
    cluster: Cluster, disco: Disco
) -> None:
    watch = disco.watch(timeout=DEADLINE)
    assert next(watch).kind == "synced"
    cluster["a"].kill()
    closer = threading.Timer(0.3, watch.close)
    closer.start()

    assert list(watch) == []
    closer.join()


def test_agent_restarts_during_the_present_of_a_watch(cluster: Cluster, disco: Disco) -> None:
    """Cut off after some batches of a long present: each instance is shown once."""
    cluster["a"].stop()
    cluster.start("a", constants=SMALL_BATCHES)
    total = 2 * ROOM
    disco.register_many([Spec("bulk", id=str(n), port=1) for n in range(total)])
    watch = disco.watch("bulk")
    seen = [shown(next(watch))[1] for _ in range(20)]
    cluster["a"].kill()
    cluster.start("a")

    for event in watch:
        if event.kind == "synced":
            break
        assert event.kind == "added"
        seen.append(shown(event)[1])
    while len(seen) < total:
        event = next(watch)
        assert event.kind == "added"
        seen.append(shown(event)[1])

    assert len(set(seen)) == total


@pytest.mark.parametrize("end", ["kill", "leave"])
def test_an_instance_that_an_operator_deregistered_does_not_return(
    cluster: Cluster, connect: Connect, end: str
) -> None:
    """Its client does not know of that, and registers it again with each new agent."""
    with connect(cluster["a"].socket, timeout=DEADLINE) as disco:
        handles = [
            disco.register("web", id="process"),
            disco.register("web", id="lease", ttl="1h"),
            disco.register("web", id="static", static=True),
        ]
        with cluster["a"].raw() as operator:
            for handle in handles:
                operator.ask("deregister", id=handle.instance.name)
            if end == "leave":
                operator.ask("leave")
                cluster["a"].wait()
        for _ in range(2):
            cluster["a"].kill()
            cluster.start("a")

        for handle in handles:
            with pytest.raises(NoInstance, match="was deregistered"):
                handle.update(port=80)
        assert disco.list("web") == []
        ended = handles[0].instance.ref
        assert disco.register("web", id="process").instance.ref != ended


def restart_twice(cluster: Cluster) -> None:
    """The second agent has only what the first one has stored again."""
    for _ in range(2):
        cluster["a"].kill()
        cluster.start("a")


def test_metas_stay_as_another_client_left_them(cluster: Cluster, connect: Connect) -> None:
    with connect(cluster["a"].socket, timeout=DEADLINE) as disco:
        bob, carl = disco.track("room", "bob"), disco.track("room", "carl", {"v": 1})
        dora = disco.track("room", "dora", ttl="1h")
        with Disco(cluster["a"].socket, timeout=DEADLINE) as moderator:
            moderator.untrack("room", bob.ref)
            moderator.untrack("room", moderator.retrack("room", dora.ref, {"muted": True}).ref)
            moderator.retrack("room", carl.ref, {"v": 2})
        before = disco.presence("room")
        restart_twice(cluster)

        wait_until(lambda: bob.lost and dora.lost and carl.meta["v"] == 2)
        assert "was untracked" in str(bob.lost)
        assert disco.presence("room") == before == {"carl": [carl.meta]}


def test_metas_that_end_displace_no_tombstone_that_is_needed(
    cluster: Cluster, disco: Disco
) -> None:
    web, bob = disco.register("web"), disco.track("room", "bob")
    with Disco(cluster["a"].socket, timeout=DEADLINE) as other:
        other.deregister(web.name)
        for _ in range(TOMBSTONES_MAX):
            other.untrack("room", other.track("room", "guest").ref)
        other.untrack("room", bob.ref)
        for _ in range(TOMBSTONES_MAX):
            other.track("room", "guest").close()
    restart_twice(cluster)

    wait_until(lambda: web.lost and bob.lost)


@pytest.mark.parametrize("lifetime", [{}, {"ttl": "1h"}, {"static": True}], ids=str)
def test_a_replaced_instance_does_not_return(cluster: Cluster, disco: Disco, lifetime) -> None:
    held = disco.register("web", port=5, **lifetime)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as other, cluster["a"].raw() as raw:
        raw.register("web", port=5, lifetime=["process", other.pid], replace=True)
    wait_until(lambda: not disco.list("web"))
    restart_twice(cluster)

    assert "was replaced" in str(wait_until(lambda: held.lost))
    assert disco.list("web") == []


def test_an_instance_that_was_taken_back_is_restored(cluster: Cluster, disco: Disco) -> None:
    disco.register("web", port=5)
    with cluster["a"].raw() as raw:
        raw.register("web", port=5, lifetime=["static"], replace=True)
        held = disco.register("web", port=5, replace=True)
    restart_twice(cluster)

    assert held.update(tag="back").tags == ("back",)
