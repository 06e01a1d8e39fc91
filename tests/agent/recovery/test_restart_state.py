"""Restarts without the former state, or with a broken one; and what many restarts leave behind."""

import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from discoagent.agent.stored.tombstones import TOMBSTONES_MAX
from discoagent.client import Disco
from discoagent.core.entry import RANDOM_BELOW
from discoagent.model.check import Check
from discoagent.model.instance import Instance
from tests.agent.harness import Cluster
from tests.agent.restarting import NO_CLIENT_AWAITED, NODES, SIGNALS, Witness, mark, restarted, told
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Two agents."""
    with Cluster("a", "b") as running:
        yield running


def promised(seconds: float) -> pytest.MarkDecorator:
    """Let a test have as long as anything may take, and in its full form these seconds alone."""
    return pytest.mark.parametrize(
        "within", [DEADLINE, pytest.param(seconds, marks=pytest.mark.soak)]
    )


@promised(2.0)
def test_without_its_state_an_idle_client_is_enough(cluster: Cluster, within: float) -> None:
    """It registers again by itself: without a call of the application, and without an event."""
    with (
        Disco(cluster["a"].socket, timeout=DEADLINE) as disco,
        Witness(cluster["b"].socket) as b,
    ):
        held = disco.register("idle", id="x", meta={"a": "b"})
        b.until("added", "x")
        b.events.clear()
        for number in SIGNALS:
            cluster["a"].stop(number)
            shutil.rmtree(cluster["a"].state)
            cluster.start("a")
            back = time.monotonic()
            with cluster["a"].raw() as asker:
                wait_until(partial(asker.list, "idle"), within)
                print(f"back after {time.monotonic() - back:.2f} s")
                (it,) = asker.list("idle")
            assert it.ref == held.instance.ref
        _settle(cluster)
        mark(cluster, "a", "end")

        assert told(b.until("added", "end")) == []


def test_without_its_state_a_passing_instance_stays_passing(cluster: Cluster) -> None:
    """Its checks run before the peers get the entry, so no watcher sees it pending."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        Disco(cluster["a"].socket, timeout=DEADLINE) as disco,
        Witness(cluster["b"].socket) as b,
    ):
        port = listener.getsockname()[1]
        disco.register("web", id="x", check=Check.tcp(f"127.0.0.1:{port}", interval=0.2))
        b.until("updated", "x")
        b.events.clear()
        cluster["a"].stop(signal.SIGKILL)
        shutil.rmtree(cluster["a"].state)
        cluster.start("a")
        with cluster["a"].raw() as asker:
            wait_until(lambda: [it.state for it in asker.list("web")] == ["passing"])
        _settle(cluster)
        mark(cluster, "a", "end")

        assert told(b.until("added", "end")) == []


def _restart(cluster: Cluster) -> None:
    restarted(cluster, "a", signal.SIGKILL)


def _pause(cluster: Cluster) -> None:
    """Stop the agent for longer than `settle_after`."""
    cluster["a"].process.send_signal(signal.SIGSTOP)
    since = cluster["b"].status()["uptime_ms"]
    wait_until(lambda: cluster["b"].status()["uptime_ms"] > since + 3_100)
    cluster["a"].process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize("interrupt", [_restart, _pause])
def test_without_its_state_and_interrupted_before_its_clients_return(
    cluster: Cluster, interrupt: Callable[[Cluster], None]
) -> None:
    """The new store is not complete yet, and a pause gives the clients no time."""
    argv = [sys.executable, "-m", "discoagent.cli", "--socket", cluster["a"].socket, "run", "idle"]
    with (
        Witness(cluster["b"].socket) as b,
        subprocess.Popen([*argv, "--id", "x", "--", "cat"], stdin=subprocess.PIPE) as client,
    ):
        b.until("added", "x")
        b.events.clear()
        mark(cluster, "a", "lost")  # no client registers this one again
        b.until("added", "lost")
        client.send_signal(signal.SIGSTOP)
        try:
            cluster["a"].kill()
            shutil.rmtree(cluster["a"].state)
            cluster.start("a")
            interrupt(cluster)
            mark(cluster, "a", "back")
            b.until("added", "back")
        finally:
            client.send_signal(signal.SIGCONT)
        b.until("removed", "lost")  # the agent has settled
        mark(cluster, "a", "end")

        assert [it for it in told(b.until("added", "end")) if it[1] == "x"] == []


def _settle(cluster: Cluster) -> None:
    """End the wait for clients, all of which are back, by a start that waits for none."""
    cluster["a"].stop()
    cluster.start("a", settings=NO_CLIENT_AWAITED)


def _settled(cluster: Cluster) -> bool:
    """Return whether the agent started so long ago that no entry is held any more."""
    return bool(cluster["a"].status()["uptime_ms"] > 3_500)


@promised(3.0)
def test_without_its_state_and_with_a_clock_set_back(within: float) -> None:
    """The cluster knows a higher incarnation: the agent starts one above it, with its entries."""
    with (
        Cluster(*NODES) as cluster,
        Disco(cluster["a"].socket, timeout=DEADLINE) as disco,
        Witness(cluster["b"].socket) as b,
        Witness(cluster["c"].socket) as c,
        cluster["b"].raw() as asker,
    ):
        disco.register("idle", id="x")
        for witness in (b, c):
            witness.until("added", "x")
            witness.events.clear()
        former = cluster["a"].status()["incarnation"]
        cluster["a"].kill()
        shutil.rmtree(cluster["a"].state)
        cluster.start("a", program="tests.agent.programs.year_ago")
        began = time.monotonic()
        wait_until(lambda: asker.states()["a"] == "alive", within)
        wait_until(lambda: _alive_and_listed(cluster), began + within - time.monotonic())
        print(f"back after {time.monotonic() - began:.2f} s")
        assert 0 < cluster["a"].status()["incarnation"] - former <= RANDOM_BELOW
        wait_until(lambda: _settled(cluster))
        mark(cluster, "a", "end")

        for witness in (b, c):
            assert told(witness.until("added", "end")) == []
        assert list(asker.states()) == list(NODES)
        assert [it.name for it in asker.list("idle")] == ["idle/x@a"]

        restarted(cluster, "a", signal.SIGKILL)  # by the right clock
        mark(cluster, "a", "again")
        assert told(b.until("added", "again")) == [("added", "end", "registered")]


def _alive_and_listed(cluster: Cluster) -> bool:
    with cluster["a"].raw() as asker:
        return [it.name for it in asker.list("idle")] == ["idle/x@a"]


def restarts_cost_the_same(rounds: int, entries: int) -> None:
    """Files and memory after many rounds of a kill and a stop are those after a few.

    The files are measured after the stop: a running agent has temporary ones, and SQLite's log.
    """
    sizes, memory, starts = [], [], []
    with Cluster("a") as cluster, Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        for number in range(entries):
            disco.register("s", id=str(number), static=True)
        for _ in range(rounds):
            restarted(cluster, "a", signal.SIGKILL)
            with cluster["a"].raw() as asker:
                began = time.perf_counter()
                assert len(asker.list("s")) == entries
                starts.append(time.perf_counter() - began)
            memory.append(cluster["a"].resident_kb)
            cluster["a"].stop()
            sizes.append(sum(path.stat().st_size for path in cluster["a"].state.iterdir()))
            cluster.start("a")
    few = max(2, rounds // 10)
    print(f"file {sizes[:3]} ... {sizes[-3:]} bytes, memory {memory[:3]} ... {memory[-3:]} kB")
    print(f"a read {min(starts[:few]):.4f} s ... {min(starts[-few:]):.4f} s")
    assert max(sizes[-few:]) <= 1.2 * max(sizes[:few])
    assert min(memory[-few:]) <= 1.1 * min(memory[:few])


def test_restarts_cost_the_same() -> None:
    restarts_cost_the_same(4, 20)


@pytest.mark.soak
@pytest.mark.timeout(3600)
def test_a_hundred_restarts_cost_the_same() -> None:
    restarts_cost_the_same(50, 1_000)


def test_a_broken_store_is_one_warning_and_no_event(cluster: Cluster) -> None:
    """Every instance with a running owner remains."""
    with (
        Disco(cluster["a"].socket, timeout=DEADLINE) as disco,
        Witness(cluster["b"].socket) as b,
    ):
        disco.register("s", id="x")
        b.until("added", "x")
        b.events.clear()
        for number, harm in enumerate(("garbage", "cut off"), 1):
            cluster["a"].stop()
            file = cluster["a"].state / "agent.db"
            if harm == "garbage":
                file.write_bytes(random.Random(0).randbytes(50_000))
            else:
                os.truncate(file, 6_000)
            agent = cluster.start("a")
            with agent.raw() as asker:
                wait_until(partial(asker.list, "s"))
            assert sum("set aside" in line for line in agent.lines) == 1
            assert len(list(agent.state.glob("agent.db.broken-*"))) == number
        _settle(cluster)
        mark(cluster, "a", "end")

        assert told(b.until("added", "end")) == []


@pytest.mark.root("namespaces")
def test_a_full_disk_is_one_warning_and_no_event(cluster: Cluster) -> None:
    """The clients of an agent that cannot write register their instances again."""
    with (
        Disco(cluster["a"].socket, timeout=DEADLINE) as disco,
        Witness(cluster["b"].socket) as b,
    ):
        disco.register("s", id="static", static=True)
        disco.register("s", id="process")
        for number in SIGNALS:
            cluster["a"].stop(number)
            agent = cluster.start("a", program="tests.agent.programs.full_disk")
            assert sum("cannot be written" in line for line in agent.lines) == 1
            disco.register("s", id=f"after-{number}")
            b.until("added", f"after-{number}")
        # A real disk retains what the agent wrote, such as the marker; this one ends with it.
        (marker,) = Path(f"/proc/{cluster['a'].pid}/root{cluster['a'].state}").glob("*behind*")
        shutil.copy(marker, cluster["a"].state)
        restarted(cluster, "a", signal.SIGKILL)
        added = ["static", "process", *(f"after-{number}" for number in SIGNALS)]
        with cluster["a"].raw() as asker:
            wait_until(lambda: len(asker.list("s")) == len(added))
        _settle(cluster)
        mark(cluster, "a", "end")

        assert told(b.until("added", "end")) == [("added", it, "registered") for it in added]


def test_former_peers_are_found_without_a_seed(cluster: Cluster) -> None:
    """An agent without a seed knows its former peers from its state."""
    cluster["a"].stop()
    agent = cluster.start("a", join=())

    with agent.raw() as asker:
        wait_until(lambda: asker.ask("status")["members"] == {"alive": 2})


def test_the_latest_tombstones_survive_restarts(cluster: Cluster) -> None:
    """Their number is limited, in memory and on disk: the oldest one goes first."""
    refs = []
    for count in (2, TOMBSTONES_MAX - 1, 0):
        with cluster["a"].raw() as asker:
            for _ in range(count):
                number = asker.send("register", service="s", id="x")
                ended = asker.ask("deregister", id="s/x")["row"]
                asker.answer_to(number)
                refs.append([int(it) for it in Instance.from_row(ended).ref.split(".")[1:]])
        restarted(cluster, "a", signal.SIGKILL)

    with cluster["a"].raw() as asker:
        for ref in (refs[1], refs[-1]):
            assert asker.refusal("register", service="s", id="x", ref=ref).field == "ref"
        assert asker.ask("register", service="s", id="x", ref=refs[0])["adopted"]
