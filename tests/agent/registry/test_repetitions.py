"""Which requests begin the time of `deregister_after` again, and how changes are dated."""

import asyncio

import pytest

from discoagent.model.check import Check
from discoagent.model.instance import Body, body_of
from tests.agent.local_world import World, in_world
from tests.loop_time import VirtualLoop

CHECK = Check.ttl("1h", initial="critical", deregister_after="1m").packed()
WEB = {"service": "web", "id": "one", "lifetime": ["lease", 3_600_000], "checks": [CHECK]}


@pytest.mark.parametrize(
    ("operation", "arguments", "removed_after"),
    [
        pytest.param("register", WEB, 118, id="the same registration"),
        pytest.param("register", WEB | {"port": 81}, 118, id="another port"),
        pytest.param("update", {"id": "one", "port": 81}, 60, id="update"),
        pytest.param("renew", {"id": "one"}, 60, id="renew"),
        pytest.param("ttl", {"id": "one", "word": "fail"}, 60, id="report"),
    ],
)
def test_only_a_registration_begins_the_time_again(operation, arguments, removed_after):
    async def story():
        world, loop = World(), asyncio.get_running_loop()
        try:
            began = loop.time()
            world.ask("register", **WEB)
            await asyncio.sleep(58)
            world.ask(operation, **arguments)
            while world.events[-1].entry is not None:
                await asyncio.sleep(0.1)
            return world.events[-1].cause.word, round(loop.time() - began)
        finally:
            world.close()

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        assert runner.run(story()) == ("check-expired", removed_after)


def test_each_change_raises_updated_ms_while_the_clock_runs_backwards():
    async def story(world):
        def earlier(operation, **arguments):
            world.wall_ms -= 60_000
            world.ask(operation, **arguments)

        earlier("register", **WEB)
        earlier("register", **WEB, port=80)
        earlier("update", id="one", port=81)
        earlier("ttl", id="one", word="pass")
        earlier("register", service="web", id="one", replace=True)
        return [Body.unpack(body_of(it.entry)).updated_ms for it in world.events]

    times = in_world(story)

    assert len(times) == 5
    assert times == sorted(set(times))
