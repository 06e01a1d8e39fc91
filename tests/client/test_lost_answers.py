"""Registrations that an agent has stored without an answer: the next agent restores them."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from discoagent import AgentUnavailable, Disco, TimeoutExpired
from discoagent.aio import AsyncDisco
from tests.agent.harness import Cluster
from tests.client.lost_answer import LostAnswer
from tests.waiting import DEADLINE, wait_until


@pytest.fixture
def cluster():
    with Cluster("a") as cluster:
        yield cluster


def restart_and_see_the_removal(cluster):
    with Disco(cluster.start("a").socket, timeout=DEADLINE) as other:
        wait_until(lambda: other.presence("room") == {})


@pytest.mark.parametrize(("closes", "hold"), [(False, True), (True, True), (True, False)])
def test_a_track_that_has_raised_leaves_no_meta(cluster, connect, monkeypatch, closes, hold):
    lost = LostAnswer(monkeypatch)
    with connect(cluster["a"].socket, timeout=DEADLINE) as disco, ThreadPoolExecutor() as pool:
        killed = pool.submit(lost.kill, cluster["a"])
        with pytest.raises(AgentUnavailable):
            disco.track("room", "alice", hold=hold, static=not hold)
        killed.result()
        if closes:
            disco.close()

        restart_and_see_the_removal(cluster)


@pytest.mark.parametrize("closes", [False, True])
def test_a_track_that_has_timed_out_leaves_no_meta(cluster, connect, monkeypatch, closes):
    lost = LostAnswer(monkeypatch)
    with connect(cluster["a"].socket, timeout=DEADLINE) as disco:
        disco.register("greeting", hold=False)  # so that the call itself is sent
        pool = getattr(disco, "_target", disco)._pool
        pool.timeout = 0.1
        with pytest.raises(TimeoutExpired):
            disco.track("room", "alice")
        pool.timeout = DEADLINE
        if closes:
            disco.close()
        lost.kill(cluster["a"])

        restart_and_see_the_removal(cluster)


def test_a_register_that_has_raised_leaves_its_instance(cluster, connect, monkeypatch):
    lost = LostAnswer(monkeypatch, "register")
    with connect(cluster["a"].socket, timeout=DEADLINE) as disco, ThreadPoolExecutor() as pool:
        killed = pool.submit(lost.kill, cluster["a"])
        with pytest.raises(AgentUnavailable):
            disco.register("web", port=80)
        killed.result()
        cluster.start("a")

    with Disco(cluster["a"].socket, timeout=DEADLINE) as other:
        assert [it.port for it in other.list("web")] == [80]


async def test_a_cancelled_track_leaves_no_meta(cluster, monkeypatch):
    lost = LostAnswer(monkeypatch)
    async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(disco.track("room", "alice"), 0.01)
        await asyncio.to_thread(lost.kill, cluster["a"])

        await asyncio.to_thread(restart_and_see_the_removal, cluster)


@pytest.mark.parametrize("require", [True, False])
def test_a_watch_begins_with_the_metas_in_the_order_of_tracking(cluster, connect, require):
    keys = [str(number) for number in range(20, 0, -1)]
    with connect(cluster["a"].socket, timeout=DEADLINE, require=require) as disco:
        for number, key in enumerate(keys):
            disco.track("room", key, hold=number % 2 == 0)
        with disco.watch_presence("room") as watch:
            assert [watch.poll(DEADLINE).key for _ in keys] == keys
