"""A deadline that was stopped or left behind ends nothing."""

import asyncio

from discoagent.phoenix import outbox
from discoagent.phoenix.deadline import deadline
from discoagent.phoenix.outbox import Outbox
from tests.loop_time import skip


def test_no_timer_fires_after_the_block():
    errors = []

    async def story():
        asyncio.get_running_loop().set_exception_handler(lambda _, error: errors.append(error))
        async with deadline() as limit:
            limit.start(100)
        await skip(100)

    asyncio.run(story())
    assert errors == []


async def test_an_idle_socket_outlives_the_deadline_of_its_last_frame():
    sent = asyncio.Queue()
    box = Outbox(sent.put)
    sending = asyncio.create_task(box.run())
    box.put("frame")
    await sent.get()

    await skip(outbox.SEND_SECONDS_MAX)
    await skip(0)  # a timeout takes a further pass of the loop

    assert not sending.done()


async def test_a_deadline_that_is_already_due_can_be_extended():
    async with deadline() as limit:
        limit.start(0)
        limit.start(100)
        await asyncio.sleep(0.001)

        assert not asyncio.current_task().cancelling()
