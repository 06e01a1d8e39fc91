"""The channel layer: messages for names without `!`, and who may take them."""

import asyncio
import os
from contextlib import asynccontextmanager

import pytest
from channels.exceptions import ChannelFull

from discoagent import Disco, Refused
from discoagent.adapters.channels import ChannelLayer, jobs
from tests.adapters.channels.layers import a, b, cluster, layer_at, numbered  # noqa: F401
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import STRANGER, as_user
from tests.waiting import run_bounded, until

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures


@asynccontextmanager
async def working(layer, observer):
    """Yield the list of the jobs that a layer gets, once an agent lists it as a reader."""
    done = []

    async def work():
        while True:
            done.append((await layer.receive("jobs"))["n"])

    worker = asyncio.create_task(work())
    process = layer._stations.get().process
    await until(lambda: process in readers(observer, layer.prefix))
    try:
        yield done
    finally:
        worker.cancel()


def readers(agent, prefix):
    with Disco(agent.socket) as disco:
        return [it.meta["process"] for it in disco.tracked(f"channels:{prefix}:readers")]


async def test_each_job_goes_to_one_reader(a, b, cluster, layer_at):
    third = layer_at(cluster["a"])
    async with (
        working(a, cluster["a"]) as here,
        working(b, cluster["a"]) as there,
        working(third, cluster["a"]) as beside,
    ):
        count = 0
        while count < 60 or not (here and there and beside):
            await a.send("jobs", numbered(count))
            count += 1
        await until(lambda: len(here + there + beside) >= count)
        assert sorted(here + there + beside) == list(range(count))


async def test_a_job_has_left_when_send_returns(a, b, cluster):
    async with working(b, cluster["a"]) as done:
        await a.send("jobs", numbered(1))
        await a.close()
        await until(lambda: done == [1])


async def test_jobs_wait_in_their_sender_for_a_reader(cluster, layer_at, b, caplog):
    a = layer_at(cluster["a"], capacity=2)
    for number in range(2):
        await a.send("jobs", numbered(number))
    with pytest.raises(ChannelFull):
        await a.send("jobs", numbered(2))
    await a.send("own", numbered(3))

    assert "channel jobs has no reader" in caplog.text
    assert await a.receive("own") == numbered(3)
    assert [(await b.receive("jobs"))["n"] for _ in range(2)] == [0, 1]


async def test_a_job_without_a_reader_expires_and_so_does_an_idle_reader(cluster, layer_at, caplog):
    layer = layer_at(cluster["a"], expiry=0.2)
    await layer.send("jobs", numbered(1))
    await until(lambda: "a message for channel jobs has expired" in caplog.text)

    async with working(layer, cluster["a"]) as done:
        await layer.send("jobs", numbered(2))
        await until(lambda: done == [2])
    await until(lambda: not readers(cluster["a"], layer.prefix))
    async with working(layer, cluster["a"]) as done:
        await layer.send("jobs", numbered(3))
        await until(lambda: done == [3])


async def test_a_group_may_have_such_a_name(a, b, cluster):
    async with working(b, cluster["a"]) as done:
        await a.group_add("room", "jobs")
        await b.group_send("room", numbered(1))
        await until(lambda: done == [1])


@pytest.mark.root
@pytest.mark.parametrize("reserved", [("listen", "broadcast"), ("listen",)], ids="+".join)
def test_a_refused_user_can_neither_read_nor_swallow_a_job(layer_at, reserved, monkeypatch):
    monkeypatch.setattr(jobs, "PROOF_SECONDS", 0.2)

    def intrude(copied):
        with pytest.raises(Refused):
            asyncio.run(ChannelLayer(prefix="shop", socket=agent.socket).receive("jobs"))
        with Disco(agent.socket) as disco:
            for process in ["0" * 24, copied, 7] * 10:
                meta = {"process": process}
                disco.track("channels:shop:readers", "jobs", meta, ttl="1h", hold=False)

    async def send_and_work():
        sender, worker = layer_at(agent, prefix="shop"), layer_at(agent, prefix="shop")
        process = worker._stations.get().process
        await asyncio.to_thread(as_user, STRANGER, lambda: intrude(process))
        assert len(readers(agent, "shop")) == 30
        await sender.send("jobs", numbered(0))
        async with working(worker, agent) as done:
            for number in range(1, 30):
                await sender.send("jobs", numbered(number))
            await until(lambda: len(done) == 30)
            assert sorted(done) == list(range(30))
        await worker.close()

    with scratch_directory() as directory:
        config = directory / "agent.toml"
        rules = "".join(f'{it} = {{ "channels:shop:*" = [] }}\n' for it in reserved)
        config.write_text(f'socket_mode = "0666"\n[policy]\n{rules}')
        os.chmod(directory, 0o755)
        with start_agent(directory, arguments=["--config", str(config)]) as agent:
            run_bounded(send_and_work())
