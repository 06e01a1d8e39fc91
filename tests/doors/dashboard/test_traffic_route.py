"""`GET /v1/traffic`: the agent's list of rules, which all clients share."""

import asyncio
import json

import pytest
from aiohttp.test_utils import make_mocked_request

from discoagent.aio import AsyncDisco
from discoagent.doors.follower import Follower
from discoagent.doors.http import traffic
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE, until, wait_until

pytestmark = pytest.mark.thorough


def test_the_route_follows_the_agent(cluster, a):
    """Also a new reason, and a tag, which change no number of the status."""
    with HttpDoor(cluster["a"].socket) as door:
        a.register("web", id="1", port=80, static=True)
        for change in (
            lambda: a.pause_traffic("web", tag="x", reason="one", in_advance=True),
            lambda: a.pause_traffic("web", tag="x", reason="two", in_advance=True),
            lambda: a.update("web/1", tag=["x"]),
        ):
            change()
            wait_until(lambda: door.ask("/v1/traffic").json == a.traffic())

        assert cluster["a"].stop() == 0
        wait_until(lambda: door.ask("/v1/traffic").status == 503)


async def test_many_clients_cost_the_agent_one_request(cluster, a, monkeypatch):
    """The first client disconnects. Later ones get the same answer, until something changes."""
    monkeypatch.setattr(traffic, "REST_SECONDS_MAX", 0)
    a.pause_traffic("web", in_advance=True)
    asked, ask = [], AsyncDisco.traffic
    monkeypatch.setattr(AsyncDisco, "traffic", lambda it: asked.append(1) or ask(it))

    async def selected():
        response = await route.traffic(make_mocked_request("GET", "/v1/traffic"))
        return json.loads(response.body)["rules"][0]["instances"]

    async with AsyncDisco(cluster["a"].socket, timeout=DEADLINE) as disco:
        follower = Follower(disco, max_stale=DEADLINE)
        route, following = traffic.TrafficRoute(follower), asyncio.create_task(follower.run())
        await until(lambda: follower.synced)
        first, *others = (asyncio.create_task(selected()) for _ in range(20))
        await asyncio.sleep(0)
        first.cancel()
        assert {*await asyncio.gather(*others), await selected()} == {0}
        assert len(asked) == 1

        await disco.register("web", port=80, static=True)
        await until(follower.names)
        assert await selected() == 1

        monkeypatch.setattr(traffic, "REST_SECONDS_MIN", DEADLINE)
        monkeypatch.setattr(traffic, "REST_SECONDS_MAX", DEADLINE)
        for number in range(3):  # a busy cluster
            await disco.register(f"other{number}", port=80, static=True)
            await until(lambda name=f"other{number}": name in follower.names())
            await selected()
        assert len(asked) == 3
        following.cancel()
        await asyncio.wait([following])
