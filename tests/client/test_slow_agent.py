"""The keeper of an `AsyncDisco` beside an agent that answers after the timeout."""

import asyncio
import signal
import time
from collections import Counter

import pytest

from discoagent.aio import AsyncDisco
from discoagent.client._sync.connection import WINDOW
from discoagent.client.session import Session
from tests.agent.harness import Cluster
from tests.client.stub import Stub, friendly
from tests.loop_time import skip
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough


def test_restorations_are_not_repeated_behind_abandoned_ones(monkeypatch):
    metas, sent, ask = WINDOW + 100, Counter(), Session.ask

    async def story(cluster):
        def stopping_the_agent(session, call, **options):
            if call.operation == "track" and not sent["track"]:
                cluster["a"].process.send_signal(signal.SIGSTOP)
            sent[call.operation] += 1
            return ask(session, call, **options)

        async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
            tracks = await asyncio.gather(*(disco.track("room", str(it)) for it in range(metas)))
            cluster["a"].stop()
            incarnation = cluster.start("a").status()["incarnation"]
            monkeypatch.setattr(Session, "ask", stopping_the_agent)
            try:
                await until(lambda: sent["track"])
                for _ in range(20):
                    await skip(DEADLINE + 1)
                assert sent["track"] == WINDOW
            finally:
                cluster["a"].process.send_signal(signal.SIGCONT)

            await until(lambda: all(it._held.incarnation == incarnation for it in tracks))
            assert sent["track"] == WINDOW + metas
            assert len(await disco.presence("room")) == metas

    with Cluster("a") as cluster:
        asyncio.run(story(cluster))


async def test_a_lease_is_renewed_although_each_answer_comes_after_the_timeout(path):
    def slow(operation, number, arguments):
        if any(name == "renew" for name, _ in stub.seen):
            time.sleep(0.03)
        return friendly("deregister" if operation == "renew" else operation, number, arguments)

    with Stub(path, slow) as stub:
        async with AsyncDisco(path, timeout=DEADLINE) as disco:
            await disco.register("web", id="web-1", ttl="1s")
            await asyncio.to_thread(stub.wait_for, "renew")
            disco._pool.timeout = 0.01
            await asyncio.to_thread(stub.wait_for, "renew", 4)
            disco._pool.timeout = DEADLINE
