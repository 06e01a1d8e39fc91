"""Calls for one registration that overlap, because they are concurrent or one was given up."""

import asyncio
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import permutations

import pytest

from discoagent import Disco
from discoagent.aio import AsyncDisco
from discoagent.client import Spec
from discoagent.client._async import keeper as async_keeper
from discoagent.client._sync import connection as sync_connection
from discoagent.client._sync.connection import Connection
from discoagent.client._sync.keeper import Keeper
from discoagent.errors import AgentUnavailable, NoInstance, TimeoutExpired
from tests.agent.harness import Cluster
from tests.waiting import DEADLINE, until, wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def cluster():
    with Cluster("a") as cluster:
        yield cluster


@pytest.fixture
def other(cluster):
    with Disco(cluster["a"].socket, timeout=DEADLINE) as other:
        yield other


@contextmanager
def stopped(agent):
    agent.signal(signal.SIGSTOP)
    try:
        wait_until(lambda: is_stopped(agent.pid))
        yield
    finally:
        agent.signal(signal.SIGCONT)


def is_stopped(pid):
    with open(f"/proc/{pid}/stat", "rb") as file:
        return file.read().rpartition(b")")[2].split()[0] == b"T"


async def test_an_update_behind_close_restores_nothing(cluster, other, monkeypatch):
    waiting = asyncio.Event()
    monkeypatch.setattr(async_keeper, "pause_before", lambda _: waiting.set() or 2 * DEADLINE)
    async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
        alice, web = await disco.track("room", "alice"), await disco.register("web")
        cluster["a"].stop()
        await waiting.wait()
        cluster.start("a")

        calls = alice.close(), alice.update({"typing": False}), web.close(), web.update(port=1)
        outcomes = await asyncio.gather(*calls, return_exceptions=True)

        assert [it and type(it) for it in outcomes] == [None, NoInstance] * 2
        assert (other.presence("room"), other.list()) == ({}, [])


def test_a_thread_that_gets_its_turn_right_after_close_restores_nothing(
    cluster, other, monkeypatch
):
    waiting, drop = threading.Event(), Keeper.drop

    def update_then_drop(keeper, held):
        with pytest.raises(NoInstance):
            alice.update({"typing": False})
        drop(keeper, held)

    monkeypatch.setattr(Keeper, "drop", update_then_drop)
    monkeypatch.setattr(
        "discoagent.client._sync.keeper.pause_before", lambda _: waiting.set() or 2 * DEADLINE
    )
    with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        alice = disco.track("room", "alice")
        cluster["a"].stop()
        assert waiting.wait(DEADLINE)
        cluster.start("a")

        alice.close()

        assert other.presence("room") == {}


def test_a_change_that_timed_out_does_not_undo_a_later_one(cluster, other):
    agent = cluster["a"]
    other.register_many(Spec("filler", port=port) for port in range(1, 500))
    with Disco(agent.socket, timeout=DEADLINE) as disco, ExitStack() as stack:
        crowd = [stack.enter_context(agent.raw()) for _ in range(40)]
        web = disco.register("web", port=1)
        for _ in range(8):
            for raw in crowd:
                raw.ask("ping")
            with stopped(agent):
                numbers = [raw.send("list", filter="port == 0") for raw in crowd]
                disco._pool.timeout = 0.01
                with pytest.raises(TimeoutExpired):
                    web.update(port=2)
                disco._pool.timeout = DEADLINE
            web.update(port=3)
            for raw, number in zip(crowd, numbers, strict=True):
                raw.answer_to(number)

            assert other.get("web").port == 3


async def cancel_register(disco, service):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(disco.register(service), 0.01)


async def cleaned_up(disco):
    keeper = disco._requests.keeper
    await until(lambda: not (keeper._changes or keeper._held._closing))


@pytest.mark.parametrize("times", [2, 3])
async def test_a_register_that_is_cancelled_repeatedly(cluster, other, times):
    with cluster["a"].raw() as raw:
        raw.register("earlier", lifetime=["process", os.getpid()])
    async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
        await disco.register("open")
        with stopped(cluster["a"]):
            await cancel_register(disco, "between")
            between = asyncio.create_task(disco.register("between"))
            for service in ["open", "earlier", "between", "last", "unwanted"] * times:
                await cancel_register(disco, service)
            last = asyncio.create_task(disco.register("last"))
        await asyncio.gather(between, last)
        await cleaned_up(disco)

        assert {it.service for it in other.list()} >= {"between", "earlier", "last", "open"}
        assert other.list("unwanted") == []


async def test_cancelled_registers_complete_in_any_order(cluster, other):
    """The instance stays exactly if one of three callers got its handle."""
    async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
        for cancelled in (*permutations(range(3)), *permutations(range(3), 2)):
            service = "web" + "".join(map(str, cancelled))
            handles = [await disco.register(service) for _ in range(3)]
            for index in cancelled:
                disco._requests.keeper.abandon(handles[index]._held)
            await cleaned_up(disco)

            assert len(other.list(service)) == 3 - len(cancelled), cancelled
            for index in {0, 1, 2}.difference(cancelled):
                await handles[index].close()
            assert other.list(service) == [], cancelled


def test_the_newest_of_concurrent_registrations_is_held(cluster, other, monkeypatch):
    hold = Keeper.hold

    def overtaken(keeper, registrations):
        monkeypatch.setattr(Keeper, "hold", hold)
        with ThreadPoolExecutor() as threads:
            threads.submit(disco.register, "web", id="a").result()
        hold(keeper, registrations)

    monkeypatch.setattr(Keeper, "hold", overtaken)
    with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        disco.register("web", id="a")

    assert other.list() == []


def test_an_interrupted_pipeline_is_undone_with_its_answered_part(cluster, other, monkeypatch):
    next_reply = Connection.next_reply

    def interrupt(*_):
        monkeypatch.setattr(Connection, "next_reply", next_reply)
        raise KeyboardInterrupt

    def answer_once(*arguments):
        monkeypatch.setattr(Connection, "next_reply", interrupt)
        return next_reply(*arguments)

    with Disco(cluster["a"].socket, timeout=DEADLINE) as disco, cluster["a"].raw() as raw:
        disco.register("connected")
        events = raw.watch("web")
        events.present()
        monkeypatch.setattr(sync_connection, "WINDOW", 1)
        monkeypatch.setattr(Connection, "next_reply", answer_once)
        with pytest.raises(KeyboardInterrupt):
            disco.register_many(Spec("web", port=port) for port in (1, 2, 3))

        assert sorted(next(events).kind for _ in range(4)) == ["added"] * 2 + ["removed"] * 2


def test_an_instance_stays_held_if_the_agent_ends_during_wait_seen(connect):
    """A server that logs the error and goes on must stay listed."""
    with (
        Cluster("a", "b") as cluster,
        Disco(cluster["a"].socket, timeout=DEADLINE) as other,
        ThreadPoolExecutor() as threads,
    ):
        with connect(cluster["a"].socket, timeout=DEADLINE) as disco:
            keeper = getattr(disco, "_target", disco)._requests.keeper
            with stopped(cluster["b"]):
                call = threads.submit(disco.register, "web", id="a", wait_seen="all")
                wait_until(lambda: keeper.find(("web", "a")))
                cluster["a"].stop(signal.SIGKILL)
                assert isinstance(call.exception(), AgentUnavailable)
            incarnation = cluster.start("a").status()["incarnation"]

            wait_until(lambda: keeper.find(("web", "a")).incarnation == incarnation)
            assert len(other.list("web")) == 1
        assert other.list("web") == []
