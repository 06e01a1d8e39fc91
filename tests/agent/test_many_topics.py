"""One user serves a topic for each of 30,000 people."""

import asyncio

import pytest

from discoagent.aio import AsyncDisco
from tests.agent.harness import Cluster
from tests.waiting import DEADLINE


@pytest.mark.timeout(120)
async def test_each_topic_has_a_watch_and_a_listener():
    topics = [f"user:{it}" for it in range(30_000)]
    with Cluster("a") as cluster:
        async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
            watches = [disco.watch_presence(it) for it in topics]
            listeners = [disco.listen(it) for it in topics]
            for start in range(0, len(topics), 500):
                await asyncio.gather(*listeners[start : start + 500])
                first = await asyncio.gather(*map(anext, watches[start : start + 500]))
                assert {it.kind for it in first} == {"synced"}

            for number in (0, 10_000, 29_999):
                await disco.track(topics[number], "alice")
                await disco.broadcast(topics[number], "mail", {"number": number})

                assert (await anext(watches[number])).key == "alice"
                assert (await anext(listeners[number])).payload == {"number": number}
