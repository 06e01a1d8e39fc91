"""A worker that closes its channel layer passes its unread jobs to the other workers."""

import pytest

from discoagent import Disco
from discoagent.adapters.channels import leaving
from discoagent.adapters.channels.envelopes import Envelope, Topics, pack_body
from discoagent.adapters.messaging import sending
from tests.adapters.channels.layers import a, b, cluster, layer_at, numbered  # noqa: F401
from tests.agent.harness import scratch_directory, start_agent
from tests.waiting import DEADLINE, until, wait_until

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures


@pytest.fixture(autouse=True)
def patient_close(monkeypatch):
    monkeypatch.setattr(leaving, "PASS_ON_SECONDS", 2 * DEADLINE)  # no test may wait for its end


def readers(layer):
    disco = layer._stations.get()._sender.disco
    return {it.meta["process"] for it in disco.tracked(Topics(layer.prefix).readers)}


def unread(layer):
    return len(layer._stations.get().mailboxes._boxes["jobs"].letters)


async def make_busy(layer, count=0):
    """Let a layer be a reader that takes no job, and has so many of its own."""
    await layer.send("jobs", numbered(-1))
    assert await layer.receive("jobs") == numbered(-1)
    for number in range(count):
        await layer.send("jobs", numbered(number))


async def add_busy_reader(layer, observer):
    """Let a layer be a reader that waits for no job, so that none is handed over to it."""
    station = layer._stations.get()
    await station.listen()
    station.mailboxes.begin_reading("jobs")
    await station._in_thread(lambda: station._track("jobs"))
    await until(lambda: station.process in readers(observer))


async def taken(layer, count):
    await until(lambda: unread(layer) >= count)
    assert unread(layer) == count
    return [(await layer.receive("jobs"))["n"] for _ in range(count)]


async def test_each_unread_job_runs_once_at_another_worker(a, b, caplog):
    await make_busy(a, 100)
    await add_busy_reader(b, a)
    caplog.clear()

    await a.close()

    assert await taken(b, 100) == list(range(100))
    assert caplog.text == ""


async def test_jobs_that_arrive_during_the_close_are_passed_on(a, b, monkeypatch):
    """Their sender chose the reader before it left. Each arrives within a pause of the close."""
    await make_busy(a)
    await add_busy_reader(b, a)
    station, late = a._stations.get(), [0, 1, 2]
    pop_jobs = station.mailboxes.pop_jobs

    def pop_after_a_late_job():
        if late:
            job = Envelope("send", "jobs", pack_body(numbered(late.pop(0))))
            b._stations.get()._sender.send(Topics(a.prefix).of(station.process), job.pack())
            wait_until(station.mailboxes.names_with_jobs)
        return pop_jobs()

    monkeypatch.setattr(station.mailboxes, "pop_jobs", pop_after_a_late_job)

    await a.close()

    assert await taken(b, 3) == [0, 1, 2]


async def test_the_last_worker_logs_its_jobs_and_waits_for_no_successor(a, caplog):
    await make_busy(a, 7)

    await a.close()

    assert "closed with 7 unread messages for channel jobs" in caplog.text


async def test_a_close_without_an_agent_ends_and_logs_the_jobs(layer_at, monkeypatch, caplog):
    monkeypatch.setattr(leaving, "PASS_ON_SECONDS", 0.5)
    monkeypatch.setattr(sending, "PATIENCE", 2 * DEADLINE)
    with scratch_directory() as directory:
        with start_agent(directory) as agent:
            layer = layer_at(agent)
            await make_busy(layer, 3)
            agent.stop()

        await layer.close()

        assert "closed with 3 unread messages for channel jobs" in caplog.text
        with start_agent(directory) as agent, Disco(agent.socket, timeout=DEADLINE) as disco:
            await until(lambda: not disco.tracked(Topics(layer.prefix).readers))
