"""The timers of the exchange's driver, in the test's own process."""

import asyncio
from collections import Counter
from functools import partial

from discoagent.agent.broadcast.driver import ExchangeDriver
from discoagent.agent.local_api.operations import BroadcastCall
from tests.agent.local_world import World
from tests.loop_time import skip


def test_a_sender_that_waits_at_the_stop_is_answered_once():
    call = BroadcastCall("topic", "event", {"text": "x" * 10_000})
    answered = []

    async def story():
        exchange, posted = ExchangeDriver(World().driver, None, Counter()), 0
        while len(answered) == posted:
            exchange.post(0, call, partial(answered.append, posted))
            posted += 1
        exchange.stop()
        assert len(answered) == posted
        await skip(60)
        assert len(answered) == posted

    asyncio.run(story())
