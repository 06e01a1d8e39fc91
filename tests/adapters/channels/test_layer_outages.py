"""The channel layer while an agent restarts, hangs or stays away."""

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from discoagent import AgentUnavailable
from discoagent.adapters.channels import jobs
from discoagent.adapters.messaging import sending
from discoagent.core.timing import Timing
from tests.adapters.channels.layers import layer_at, member, numbered, rest  # noqa: F401
from tests.agent.harness import STEADY, Cluster
from tests.waiting import until, wait_until

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures


@pytest.fixture
def cluster():
    with Cluster("a", "b") as running:
        yield running


@pytest.fixture
def steady():
    """Return a cluster in which a stopped agent stays `restarting`."""
    with Cluster("a", "b", settings=STEADY) as running:
        yield running


async def restart(cluster, node, ending=signal.SIGTERM):
    await asyncio.to_thread(cluster[node].stop, ending)
    with ThreadPoolExecutor(1) as pool:
        await asyncio.wrap_future(pool.submit(cluster.start, node))


@pytest.mark.parametrize("node", ["a", "b"], ids=["sending", "listening"])
async def test_a_clean_restart_loses_and_repeats_nothing(cluster, layer_at, node, caplog):
    a, b = layer_at(cluster["a"]), layer_at(cluster["b"])
    channel = await member(b)
    assert await rest(b, channel, a) == []
    restarting, count = asyncio.create_task(restart(cluster, node)), 0
    while not restarting.done():
        await a.group_send("room", {**numbered(count), "pieces": bytes(30_000)})
        count += 1
        await asyncio.sleep(0.02)

    assert [it["n"] for it in await rest(b, channel, a)] == list(range(count))
    assert caplog.text == ""


async def test_a_new_sender_waits_for_a_reader_whose_agent_restarts(cluster, layer_at):
    a, b = layer_at(cluster["a"]), layer_at(cluster["b"])
    receiving = asyncio.create_task(b.receive("jobs"))
    disco = a._stations.get()._sender.disco
    await until(lambda: disco.tracked(f"channels:{a.prefix}:readers"))
    await asyncio.to_thread(cluster["b"].stop)

    job = asyncio.create_task(a.send("jobs", numbered(1)))
    await until(lambda: a._stations.get()._jobs._asked)
    assert not job.done()
    await asyncio.to_thread(cluster.start, "b")
    await job
    await a.close()
    assert await receiving == numbered(1)


def test_the_wait_for_a_reader_outlasts_a_restart():
    assert Timing().restart_grace < jobs.PROOF_SECONDS


async def test_a_crash_is_logged(cluster, layer_at, caplog):
    a, b = layer_at(cluster["a"]), layer_at(cluster["b"])
    channel = await member(b)
    await restart(cluster, "b", signal.SIGKILL)
    await until(lambda: "may be lost: agent-away" in caplog.text)

    await a.group_send("room", numbered(1))
    assert await b.receive(channel) == numbered(1)


async def test_a_piece_that_a_hanging_agent_takes_twice_arrives_once(
    cluster, layer_at, monkeypatch
):
    a, b = layer_at(cluster["a"]), layer_at(cluster["b"])
    channel, disco = await member(b), a._stations.get()._sender.disco
    assert await rest(b, channel, a) == []
    ping = disco.ping
    monkeypatch.setattr(disco, "ping", lambda: cluster["a"].signal(signal.SIGCONT) or ping())

    cluster["a"].signal(signal.SIGSTOP)
    await a.group_send("room", numbered(1))
    assert await rest(b, channel, a) == [numbered(1)]
    assert cluster["a"].status()["counters"]["broadcast.sent"] == 4


async def test_an_agent_that_stays_away_fails_all_calls_together(cluster, layer_at, monkeypatch):
    monkeypatch.setattr(sending, "PATIENCE", 0.5)
    a = layer_at(cluster["a"])
    cluster["a"].stop()
    calls = [a.group_send("room", numbered(it)) for it in range(200)]
    errors = await asyncio.gather(a.new_channel(), *calls, return_exceptions=True)
    assert {type(it) for it in errors} == {AgentUnavailable}
    assert sum("behind one that failed" in str(it) for it in errors) == 200

    await asyncio.to_thread(cluster.start, "a")
    assert await rest(a, await a.new_channel()) == []


async def start_worker(layer, sender, done):
    """Start a task that appends the numbers of its jobs to `done`; wait until `sender` uses it."""

    async def work():
        while True:
            if (number := (await layer.receive("jobs"))["n"]) >= 0:
                done.append(number)

    worker, process = asyncio.create_task(work()), layer._stations.get().process
    while process not in {it.process for it in set(sender._stations.get()._jobs._proven)}:
        await sender.send("jobs", numbered(-1))
        await asyncio.sleep(0.01)
    return worker


def stop_b(cluster):
    cluster["b"].stop()
    with cluster["a"].raw() as asker:
        wait_until(lambda: asker.states()["b"] == "restarting")


async def test_jobs_avoid_a_worker_whose_agent_is_away(steady, layer_at):
    sender, here, there = (layer_at(steady[it]) for it in "aab")
    done = []
    workers = [await start_worker(it, sender, done) for it in (here, there)]
    stop_b(steady)

    for number in range(40):
        await sender.send("jobs", numbered(number))

    await until(lambda: len(done) == 40)
    assert done == list(range(40))
    for worker in workers:
        worker.cancel()
    steady.start("b")  # for the end of its layer


async def test_the_only_worker_gets_each_job_once_while_its_agent_restarts(steady, layer_at):
    sender, done = layer_at(steady["a"]), []
    worker = await start_worker(layer_at(steady["b"]), sender, done)
    stop_b(steady)

    for number in range(20):
        await sender.send("jobs", numbered(number))
    steady.start("b")
    await sender.send("jobs", numbered(20))

    await until(lambda: 20 in done)
    assert done == list(range(21))
    worker.cancel()
