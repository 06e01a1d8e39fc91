"""Registrations that the agent makes after their caller has given up."""

import asyncio
import signal
import time
from contextlib import contextmanager

import pytest

from discoagent import Disco
from discoagent.aio import AsyncDisco
from discoagent.client import Spec, registrations
from discoagent.errors import TimeoutExpired
from tests.agent.harness import Cluster
from tests.waiting import DEADLINE

TIMEOUT = 0.3
LATE = 0.2


@pytest.fixture
def agent(monkeypatch):
    monkeypatch.setattr(registrations, "LATE_SECONDS", LATE)
    with Cluster("a") as cluster:
        yield cluster["a"]


@pytest.fixture
def other(agent):
    with Disco(agent.socket, timeout=DEADLINE) as other:
        yield other


@contextmanager
def stopped(agent):
    agent.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        agent.process.send_signal(signal.SIGCONT)


def times_out(disco, agent, call, then=lambda: None):
    """Make a call while the agent is stopped, and do something else before it continues."""
    disco.register("greeting", hold=False)  # so that the call itself is sent
    pool = getattr(disco, "_target", disco)._pool
    with stopped(agent):
        pool.timeout = TIMEOUT
        with pytest.raises(TimeoutExpired):
            call()
        pool.timeout = DEADLINE
        then()


def kinds(watch, count):
    return [getattr(watch.poll(DEADLINE), "kind", None) for _ in range(count)]


@pytest.mark.parametrize("closes", [False, True])
@pytest.mark.parametrize("what", ["meta", "static meta", "instance", "lease"])
def test_what_comes_too_late_is_removed(agent, other, connect, what, closes):
    with (
        connect(agent.socket, timeout=DEADLINE) as disco,
        other.watch_presence("room") if "meta" in what else other.watch("web") as watch,
    ):
        assert kinds(watch, 1) == ["synced"]
        call = {
            "meta": lambda: disco.track("room", "alice"),
            "static meta": lambda: disco.track("room", "alice", static=True, hold=False),
            "instance": lambda: disco.register("web"),
            "lease": lambda: disco.register("web", ttl="1h"),
        }[what]
        times_out(disco, agent, call, disco.close if closes else lambda: None)

        assert kinds(watch, 2) == ["added", "removed"]


def test_a_repetition_that_times_out_ends_nothing_that_is_held(agent, other, connect):
    with connect(agent.socket, timeout=DEADLINE) as disco, other.watch("web", "db") as watch:
        held = disco.register("web")
        times_out(disco, agent, lambda: disco.register_many([Spec("web"), Spec("db")]))
        assert kinds(watch, 4).count("removed") == 1

        assert [it.service for it in other.list("web", "db")] == ["web"]
        held.close()
        assert other.list("web") == []


def test_a_second_try_keeps_the_instance(agent, other, connect):
    with connect(agent.socket, timeout=DEADLINE) as disco:
        times_out(disco, agent, lambda: disco.register("web"))
        held = disco.register("web")
        time.sleep(3 * LATE)

        assert other.list("web") == [held.instance]


@pytest.mark.parametrize("require", [True, False])
def test_a_cancelled_repetition_leaves_the_instance_to_its_handle(agent, other, require):
    async def story():
        async with AsyncDisco(agent.socket, timeout=DEADLINE, require=require) as disco:
            held = await disco.register("web")
            with stopped(agent), pytest.raises(TimeoutError):
                await asyncio.wait_for(disco.register_many([Spec("web"), Spec("db")]), 0.05)
            assert await asyncio.to_thread(kinds, watch, 3) == ["synced", "added", "removed"]

            assert [it.service for it in other.list("web", "db")] == ["web"]
            await held.close()
            assert other.list("web") == []

    with other.watch("db") as watch:
        asyncio.run(story())


@pytest.mark.parametrize("connected", [True, False])
def test_abandoned_queries_do_not_pile_up_for_the_agent(agent, connected):
    names = [f"{'s' * 60}{number}" for number in range(64)]  # so that few fill the socket's buffer

    async def story():
        async with AsyncDisco(agent.socket, timeout=DEADLINE) as disco:
            if connected:
                await disco.ping()
            with stopped(agent):
                crowd = [asyncio.create_task(disco.list(*names)) for _ in range(500)]
                patient = asyncio.create_task(disco.ping())
                await asyncio.sleep(0)
                for task in crowd:
                    task.cancel()
                await asyncio.wait(crowd)
            await patient
            return (await disco.status())["counters"]["local.requests"]

    assert asyncio.run(story()) < 250
