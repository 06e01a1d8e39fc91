"""`resolve` with `require=False`, while the agent is away, not ready, or hangs."""

import asyncio
import os
import signal
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from discoagent import AgentUnavailable, Disco, InvalidRequest, NoInstance
from discoagent.aio import AsyncDisco
from discoagent.client import answers
from discoagent.client._async import resolver as async_resolver
from discoagent.client._sync import resolver
from tests.agent.constants import NEVER_ALONE
from tests.agent.harness import Cluster
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def cluster():
    with Cluster("a") as cluster:
        with Disco(cluster["a"].socket) as disco:
            disco.register("db", port=1, tags=["primary"], static=True)
            disco.register("db", port=2, meta={"zone": "b"}, static=True)
        yield cluster


@contextmanager
def blocking(socket):
    with Disco(socket, require=False) as disco:
        yield disco, lambda *names, **options: (disco.resolve(*names, **options).port, disco.stale)


@contextmanager
def awaited(socket):
    disco = AsyncDisco(socket, require=False)

    async def resolve(*names, **options):
        return (await disco.resolve(*names, **options)).port, disco.stale

    with asyncio.Runner() as runner:
        try:
            yield disco, lambda *names, **options: runner.run(resolve(*names, **options))
        finally:
            runner.run(disco.close())


@pytest.fixture(params=[blocking, awaited])
def client(request, cluster):
    """A client, and a function that returns the port that it resolves, and its `stale`."""
    with request.param(str(cluster["a"].socket)) as client:
        yield client


def test_the_last_answer_serves_for_five_minutes(cluster, client, monkeypatch):
    _, resolve = client
    assert resolve("db", tag="primary") == (1, None)
    with pytest.raises(NoInstance):
        resolve("none")
    cluster["a"].stop()

    port, stale = resolve("db", prefer={"zone": "b"}, near=True)
    assert port == 2
    assert 0 < stale < 300
    assert {resolve("db")[0] for _ in range(40)} == {1, 2}
    with pytest.raises(NoInstance):
        resolve("none")
    with pytest.raises(InvalidRequest):
        resolve("db", tag="\n")
    with pytest.raises(AgentUnavailable):
        resolve("never-asked")
    monkeypatch.setattr(answers, "AGE_SECONDS_MAX", stale / 2)
    with pytest.raises(AgentUnavailable):
        resolve("db")
    cluster.start("a")
    assert resolve("db", tag="primary") == (1, None)


def test_an_agent_that_hangs_is_not_asked_at_each_call(cluster, client, monkeypatch):
    disco, resolve = client
    resolve("db")
    asked, ask = [], disco._pool.ask
    monkeypatch.setattr(disco._pool, "ask", lambda call: asked.append(call) or ask(call))
    for module in (resolver, async_resolver):
        monkeypatch.setattr(module, "PAUSE_SECONDS", 3600)
    os.kill(cluster["a"].pid, signal.SIGSTOP)
    wait_until(lambda: resolve("db")[1])
    asked.clear()

    assert all(resolve("db", near=True)[1] for _ in range(20))
    assert asked == []
    os.kill(cluster["a"].pid, signal.SIGCONT)
    for module in (resolver, async_resolver):
        monkeypatch.setattr(module, "PAUSE_SECONDS", 0)
    disco._resolver._paused_until = 0.0  # the pause is over
    wait_until(lambda: resolve("db")[1] is None)


def test_an_agent_that_is_not_ready_does_not_replace_the_answer(cluster, client):
    _, resolve = client
    with Disco(cluster.start("b").socket) as other:
        other.register("far", port=3, static=True)
    with Disco(cluster["a"].socket) as disco:
        disco.wait("far")
    resolve("far")
    os.kill(cluster["b"].pid, signal.SIGSTOP)
    cluster["a"].stop()
    cluster.start("a", ready=False, constants=NEVER_ALONE)
    with Disco(cluster["a"].socket, require=False) as disco:
        wait_until(lambda: _answers(disco))

        port, stale = resolve("far")
        assert not disco.status()["ready"]
    assert port == 3
    assert stale > 0


def _answers(disco):
    try:
        return disco.ping()
    except AgentUnavailable:
        return None


def test_the_number_of_answers_is_bounded(cluster, client, monkeypatch):
    _, resolve = client
    monkeypatch.setattr(answers, "ANSWERS_MAX", 1)
    resolve("db")
    with pytest.raises(NoInstance):
        resolve("none")
    cluster["a"].stop()

    with pytest.raises(AgentUnavailable):
        resolve("db")


def test_under_load_one_task_renews_the_answer_for_a_host(cluster, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 0.0)
    monkeypatch.setattr(async_resolver, "time", clock)

    async def questions_at(disco, now):
        clock.monotonic = lambda: now
        asked.clear()
        await asyncio.gather(*(disco._resolver.of_host(("db",), fresh=False) for _ in range(5)))
        return len(asked)

    async def main():
        async with AsyncDisco(str(cluster["a"].socket)) as disco:
            ask = disco._pool.ask
            monkeypatch.setattr(disco._pool, "ask", lambda call: asked.append(call) or ask(call))
            return [await questions_at(disco, now) for now in (0, 0.04, 0.06, 10)]

    asked = []
    assert asyncio.run(main()) == [5, 0, 1, 5]


def test_the_default_client_keeps_unchanged_instances_but_never_falls_back(cluster, connect):
    """To unpack them is most of the work."""
    with connect(cluster["a"].socket, timeout=DEADLINE) as disco:
        first = disco.resolve("db", tag="primary")
        disco.update("db-2", tag="new")

        assert disco.resolve("db", tag="new").port == 2
        assert disco.resolve("db", tag="primary") is first
        cluster["a"].stop()
        with pytest.raises(AgentUnavailable):
            disco.resolve("db")


def test_a_broadcast_needs_the_agent(path, connect):
    with connect(path, require=False) as disco, pytest.raises(AgentUnavailable):
        disco.broadcast("t", "e")
