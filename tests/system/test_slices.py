"""Work in time slices gives its result, and lets other tasks run only when a slice is over."""

import asyncio

import pytest

from discoagent.system.slices import run_in_slices
from tests.waiting import DEADLINE


@pytest.mark.parametrize(("seconds", "order"), [(0, "wowwo"), (DEADLINE, "wwwoo")])
async def test_the_value_of_a_generator_and_the_order_of_the_work(seconds, order):
    done, loop = [], asyncio.get_running_loop()

    def work():
        for is_calling in (True, False, True):
            done.append("w")
            if is_calling:
                loop.call_soon(done.append, "o")
            yield
        return "value"

    assert await run_in_slices(work(), seconds) == "value"

    await asyncio.sleep(0)
    assert "".join(done) == order
