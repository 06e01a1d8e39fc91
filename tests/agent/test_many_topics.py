"""One user serves a topic for each of 30,000 people."""

import asyncio
import time

import pytest

from discoagent.aio import AsyncDisco
from tests.agent.harness import Cluster
from tests.soak import in_soak
from tests.waiting import DEADLINE

pytestmark = pytest.mark.timeout(180)

TOPICS = [f"user:{it}" for it in range(30_000)]


async def in_batches(begin, streams):
    for start in range(0, len(streams), 500):
        await asyncio.gather(*map(begin, streams[start : start + 500]))
    return streams


async def synced_watches(disco, topics=TOPICS):
    return await in_batches(anext, [disco.watch_presence(it) for it in topics])


@pytest.mark.parametrize("count", [10_500, in_soak(len(TOPICS))])
async def test_each_topic_has_a_watch_and_a_listener(count):
    topics = TOPICS[:count]
    with Cluster("a") as cluster:
        async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
            watches = await synced_watches(disco, topics)
            listeners = await in_batches(lambda it: it, [disco.listen(it) for it in topics])

            for number in (0, 10_000, count - 1):
                await disco.track(TOPICS[number], "alice")
                await disco.broadcast(TOPICS[number], "mail", {"number": number})

                assert (await anext(watches[number])).key == "alice"
                assert (await anext(listeners[number])).payload == {"number": number}


@pytest.mark.soak
async def test_the_watches_resume_after_a_restart():
    with Cluster("a") as cluster:
        async with AsyncDisco(cluster["a"].socket) as disco:
            events = [asyncio.ensure_future(anext(it)) for it in await synced_watches(disco)]
            await asyncio.to_thread(cluster["a"].stop)
            stopped_at = time.monotonic()
            agent = await asyncio.to_thread(cluster.start, "a")

            with agent.raw() as raw:
                for topic in TOPICS[499::500]:
                    await asyncio.to_thread(raw.ask, "track", topic=topic, key="alice")
            assert {it.key for it in await asyncio.gather(*events[499::500])} == {"alice"}
            print(f"60 samples had resumed {time.monotonic() - stopped_at:.0f} s after the stop")
            for event in events:
                event.cancel()
