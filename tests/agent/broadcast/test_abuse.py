"""Floods, stuck and many listeners, and a lying peer cost bounded memory, and no node's health."""

import asyncio
import time
from collections import Counter
from itertools import takewhile

import pytest

from discoagent import Disco
from discoagent.aio import AsyncDisco
from discoagent.broadcast.allowance import BURST
from discoagent.broadcast.limits import USER_BYTES_PER_SECOND
from tests.agent.harness import Cluster
from tests.agent.keyed import KeyedCluster
from tests.soak import in_soak
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

MIB = 1024  # in the kilobytes of the harness


def suspects(cluster):
    return [line for it in cluster.agents.values() for line in it.lines if "suspect" in line]


@pytest.mark.parametrize("seconds", [2, in_soak(60)])
def test_a_flood_and_a_stuck_listener(seconds):
    with (
        KeyedCluster("a", "b") as cluster,
        cluster["a"].raw() as flooder,
        Disco(cluster["a"].socket, timeout=DEADLINE) as a,
        Disco(cluster["b"].socket, timeout=DEADLINE) as b,
        b.listen("flood", "quiet") as stuck,
        b.listen("quiet") as calm,
    ):
        before = {node: it.resident_kb for node, it in cluster.agents.items()}
        outcomes, began = Counter(), time.monotonic()
        # 900 are more than the listener may hold.
        while time.monotonic() < began + seconds or outcomes["sent"] < 900:
            for _ in range(600):
                flooder.send("broadcast", topic="flood", event="e", payload={"": "x" * 16_000})
            outcomes.update(flooder.receive()[2].get("kind", "sent") for _ in range(600))
        allowed = (time.monotonic() - began + BURST) * USER_BYTES_PER_SECOND
        a.broadcast("quiet", "after")

        assert calm.poll(DEADLINE).event == "after"
        flood = takewhile(lambda it: it.topic == "flood", stuck)
        heard = {(it.kind, it.cause) for it in flood}
        grown = {node: it.peak_kb - before[node] for node, it in cluster.agents.items()}
        assert outcomes.keys() <= {"sent", "limit"}  # a busy host reads too slowly to refuse any
        assert outcomes["sent"] * 16_000 <= allowed
        assert heard == {("message", None), ("missed", "slow")}
        assert (grown["a"] < 40 * MIB, grown["b"] < 30 * MIB) == (True, True), grown
        assert "too far behind" in str(cluster["b"].findings())
        assert suspects(cluster) == []


def test_ten_thousand_listeners_get_a_large_message():
    async def story(a, b):
        async with AsyncDisco(b.socket, timeout=DEADLINE) as disco:
            topics = [("all", f"user:{it % 5_000}") for it in range(10_000)]
            listeners = [disco.listen(*it) for it in topics]
            for first in range(0, len(listeners), 500):
                await asyncio.gather(*listeners[first : first + 500])
            with a.raw() as sender:
                sender.ask("broadcast", topic="all", event="e", payload={"": "x" * 8_000})
            return Counter([(await it.poll(DEADLINE)).kind for it in listeners])

    with Cluster("a", "b") as cluster:
        before = cluster["b"].resident_kb
        assert asyncio.run(story(cluster["a"], cluster["b"])) == {"message": 10_000}
        assert cluster["b"].peak_kb - before < 40 * MIB  # a copy for each would be 80
        assert suspects(cluster) == []


def test_a_peer_that_sends_malformed_and_oversized_batches():
    with (
        Cluster("b", "good") as cluster,
        Disco(cluster["b"].socket) as b,
        Disco(cluster["good"].socket) as good,
        Disco(cluster.start("liar", program="tests.agent.programs.bad_batches").socket) as liar,
        b.listen("bad") as messages,
    ):
        before = cluster["b"].resident_kb
        liar.broadcast("bad", "event")
        for cause in ("the event of a message is invalid", "not an array", "batch has 1000000"):
            assert "from liar" in cluster["b"].logged(cause)
        good.broadcast("bad", "valid")

        assert messages.poll(DEADLINE)[:5] == ("message", "bad", "valid", {}, "good")
        assert cluster["b"].peak_kb - before < 20 * MIB
        assert suspects(cluster) == []
