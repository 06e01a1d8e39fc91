"""`poll(0)` returns what has arrived, without waiting."""

import asyncio

from discoagent.aio import AsyncDisco
from tests.waiting import DEADLINE, wait_until


def test_poll_without_waiting(agent, connect):
    with connect(agent.socket) as disco, disco.watch("polled") as watch:
        assert watch.poll(DEADLINE).kind == "synced"
        assert watch.poll(0) is None
        with disco.register("polled"):
            assert wait_until(lambda: watch.poll(0)).kind == "added"


def test_one_poll_reads_what_arrived_while_the_loop_was_busy(agent):
    async def story():
        async with (
            AsyncDisco(agent.socket, timeout=DEADLINE) as disco,
            disco.watch("busy") as watch,
        ):
            assert (await anext(watch)).kind == "synced"
            with agent.raw() as asker:
                later = asker.watch("busy")  # it gets its events after the first watch
                later.present()
                asker.register("busy")
                next(later)
                asker.ask("status")
            return await watch.poll(0)

    assert asyncio.run(story()).kind == "added"
