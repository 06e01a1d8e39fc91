"""Queries whose callers give up while the agent hangs."""

import asyncio
import signal
from contextlib import contextmanager

import pytest

from discoagent.aio import AsyncDisco
from tests.agent.harness import Cluster
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough


@pytest.fixture
def agent():
    with Cluster("a") as cluster:
        yield cluster["a"]


@contextmanager
def stopped(agent):
    agent.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        agent.process.send_signal(signal.SIGCONT)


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
