"""The entries of an ended process are removed in slices."""

import asyncio
import signal
from collections import Counter
from itertools import islice

import pytest

from discoagent import Disco
from discoagent.agent.registry import ended_entries
from tests.agent.harness import Cluster
from tests.agent.local_world import a_process, end, in_world
from tests.agent.metas import track_many
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def small_slices(monkeypatch):
    """A `World` never pushes, so the removal pauses after two metas until the test flushes."""
    monkeypatch.setattr(ended_entries, "SLICE_ENTRIES", 2)
    monkeypatch.setattr(ended_entries, "UNPUSHED_MAX", 1)


def track(world, process, *keys):
    lifetime = ["process", process.pid]
    return [world.ask("track", topic="room", key=it, lifetime=lifetime) for it in keys]


def remaining(world):
    return [it.id for it in world.replica.own if it.shown]


async def push_until(world, events):
    async with asyncio.timeout(DEADLINE):
        while len(world.events) < events:
            world.replica.flush(world.driver.now())
            await asyncio.sleep(0)


@pytest.mark.quick
def test_a_successor_keeps_a_meta_whose_removal_was_queued(small_slices):
    async def story(world):
        with a_process() as process:
            metas = track(world, process, *"abcdef")
            end(process)
            await world.event(8)
            await asyncio.sleep(4 * ended_entries.PUSH_POLL_SECONDS)
            assert len(remaining(world)) == 4

            world.ask("track", topic="room", key="d", id=metas[3].id)
            await push_until(world, 13)

            assert remaining(world) == [metas[3].id]

    in_world(story)


def test_a_successor_takes_the_place_of_an_instance_whose_removal_was_queued(small_slices):
    async def story(world):
        with a_process() as process:
            for name in "abcdef":
                world.ask("register", service="web", id=name, lifetime=["process", process.pid])
            end(process)
            await world.event(8)
            await asyncio.sleep(4 * ended_entries.PUSH_POLL_SECONDS)
            assert remaining(world) == list("cdef")

            world.ask("register", service="web", id="e")
            await push_until(world, 13)

            assert remaining(world) == ["e"]

    in_world(story)


def test_lists_leave_out_the_entries_that_await_their_removal():
    one_slice = {"agent.registry.ended_entries.UNPUSHED_MAX": 0}  # it never begins a second one
    with Cluster("b") as cluster, a_process() as process:
        a, lifetime = cluster.start("a", constants=one_slice), ["process", process.pid]
        with a.raw() as owner, Disco(a.socket, timeout=DEADLINE) as disco:
            for number in range(ended_entries.SLICE_ENTRIES + 10):
                owner.register("web", id=f"dead{number}", port=1, lifetime=lifetime)
            owner.ask("track", topic="room", key="dead", lifetime=lifetime)
            owner.ask("track", topic="room", key="live")
            owner.register("web", id="process", port=2)
            owner.register("web", id="static", port=2, lifetime=["static"])
            disco.register("web", id="lease", port=2, ttl="1h")
            with Disco(cluster["b"].socket, timeout=DEADLINE) as peer:
                peer.register("web", id="remote", port=2, wait_seen="all")
                end(process)
                wait_until(lambda: a.status()["instances"]["local"] == 13)

                assert {it.id for it in disco.list("web")} == {
                    "process",
                    "static",
                    "lease",
                    "remote",
                }
                assert disco.resolve("web").port == 2
                assert list(disco.presence("room")) == ["live"]


def test_a_small_process_does_not_wait_for_a_large_one(small_slices):
    async def story(world):
        with a_process() as large, a_process() as small:
            track(world, large, *"abcdefghij")
            (meta,) = track(world, small, "k")
            for process in (large, small):
                end(process)
                assert world.lifetimes.processes.living(process.pid) is None
            await push_until(world, 22)

            assert [it.before.id for it in world.events[11:]].index(meta.id) == 4

    in_world(story)


def test_a_peer_sees_the_instance_go_first_and_each_cause():
    with Cluster("a", "b") as cluster, a_process() as process, cluster["a"].raw() as owner:
        lifetime = ["process", process.pid]
        track_many(owner, "room", map(str, range(20_000)), lifetime=lifetime)
        owner.register("web", lifetime=lifetime)
        with Disco(cluster["b"].socket, timeout=DEADLINE) as peer:
            peer.wait("web", timeout=DEADLINE)
            watch = peer.watch_mixed(["web"], ["room"], timeout=2 * DEADLINE)
            next(it for it in watch if it.kind == "synced")

            end(process)
            events = list(islice(watch, 20_001))

    assert events[0].before.service == "web"
    assert Counter((it.kind, it.cause) for it in events) == {("removed", "exit:SIGKILL"): 20_001}


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGKILL])
def test_a_stop_during_the_removal_leaves_only_the_live_meta(stop):
    with Cluster("b") as cluster, a_process() as process:
        one_slice = {"agent.registry.ended_entries.UNPUSHED_MAX": 0}  # it never begins a second one
        a, b = cluster.start("a", constants=one_slice), cluster["b"]
        with a.raw() as owner:
            track_many(owner, "room", map(str, range(1_000)), lifetime=["process", process.pid])
            owner.ask("track", topic="room", key="live")
        wait_until(lambda: b.status()["metas"] == {"local": 0, "total": 1_001})
        end(process)
        wait_until(lambda: b.status()["metas"]["total"] == 1_001 - ended_entries.SLICE_ENTRIES)

        a.stop(stop)
        a = cluster.start("a")

        assert a.status()["metas"] == {"local": 1, "total": 1}
        with Disco(b.socket, timeout=DEADLINE) as peer:
            wait_until(lambda: list(peer.presence("room")) == ["live"])
            assert 'discoagent_presence_metas{where="total"} 1\n' in peer.metrics()
