"""An agent restarts under a `PresenceApp` with 2,000 tabs, while another host has many logouts.

The time runs from the new agent's start until each tab has the message that was sent while it was
away. It is measured with 36,000 standing logouts; the floor has 3,600, one for each second of their
lease. The tabs are clients within this process.
"""

import asyncio
import statistics
import time
from contextlib import AsyncExitStack

from discoagent.adapters.phoenix import PresenceApp, disconnect
from discoagent.aio import AsyncDisco
from tests.adapters.presence_app import authorize, on_connect
from tests.agent.harness import Cluster
from tests.benchmarks.kit.report import at_most, row, title
from tests.phoenix.sockets import connected

GROWTH = 10
PATIENCE = 300.0  # seconds
AT_ONCE = 100


def main(standing=3_600, tabs=2_000, rounds=3):
    """Measure, and print each figure."""
    title(f"logouts: a restart of the agent under {tabs:,} tabs")
    sizes = standing, GROWTH * standing
    (floor, _), (seconds, _) = results = [asyncio.run(_restarts(it, tabs, rounds)) for it in sizes]
    for size, (_, count) in zip(sizes, results, strict=True):
        row(f"{size:,}: closed sockets and callbacks", str(count), "-", at_most("count", count, 0))
    ratio, times = seconds / floor, (f"{seconds:.2f} s", f"{floor:.2f} s")
    row("until messages flow", *times, at_most("ratio", ratio, GROWTH), ratio=ratio)


async def _restarts(standing, tab_count, rounds):
    """Return the median seconds, and the number of closed sockets and of callbacks."""
    calls = []

    def counted(callback):
        return lambda *arguments: calls.append(callback) or callback(*arguments)

    with Cluster("web", "other") as cluster:
        async with AsyncExitStack() as stack:
            near, far = [
                await stack.enter_async_context(AsyncDisco(cluster[it].socket, timeout=PATIENCE))
                for it in ("web", "other")
            ]
            for first in range(0, standing, AT_ONCE):
                users = range(first, min(first + AT_ONCE, standing))
                await asyncio.gather(*(disconnect(far, f"user{it}") for it in users))
            await far.converged(wait=PATIENCE)
            app = PresenceApp(
                counted(authorize),
                on_connect=counted(on_connect),
                disco=near,
                broadcasts=True,
                idle=10 * PATIENCE,
            )
            tabs = []
            for number in range(-1, tab_count - 1):  # all but the first have signed in again
                tabs.append(await stack.enter_async_context(connected(app, user=f"user{number}")))
                await tabs[-1].join("room")
            calls.clear()
            times = [await _restart(cluster, far, tabs) for _ in range(rounds)]
            return statistics.median(times), len(calls) + sum(it.handler.done() for it in tabs)


async def _restart(cluster, far, tabs):
    await asyncio.to_thread(cluster["web"].stop)
    await far.broadcast("room", "meanwhile")
    began = time.monotonic()
    await asyncio.to_thread(cluster.start, "web")
    async with asyncio.timeout(PATIENCE):
        for tab in tabs:
            assert await tab.message() == ("meanwhile", {})
    seconds = time.monotonic() - began
    await asyncio.to_thread(cluster["web"].wait_caught_up)
    return seconds
