"""The page of a large, busy cluster: 100 nodes with 50 instances each, and 10 changes a second.

A server in the test gives the answers of `discoagent-http`, because so many agents do not fit on
one machine. The CPU time is that of the main thread of the tab.
"""

import asyncio
import itertools
import json
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import pytest
from aiohttp import web

from discoagent.doors import page
from discoagent.model.instance import Instance, InstanceState, Lifetime, Member, Owner, ServiceEvent
from tests.doors.dashboard.browsing import QUIET, chromium

if TYPE_CHECKING:
    from playwright.async_api import CDPSession

pytestmark = pytest.mark.soak

NODES, INSTANCES, SERVICES = 100, 50, 40
CHANGES_PER_SECOND = 10
SECONDS = 10
SHARE_MAX = 0.1  # of a core


def now() -> str:
    """Return the time as the agent writes it."""
    return datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def instance(number: int, state: InstanceState = "passing") -> Instance:
    """Return one of the cluster's instances."""
    service, node = f"service-{number % SERVICES}", f"node-{number % NODES}"
    return Instance(
        service, f"{number}", node, "10.0.0.5", 80, ("v2",), {"zone": "a"}, state,
        Lifetime("process", pid=number), Owner(1000, number, "/usr/bin/app", f"{service}.service"),
        (), now(), now(), f"{node}.1.{number}",
    )  # fmt: skip


def text(event: ServiceEvent) -> bytes:
    """Return an event as the door sends it."""
    return f"id: x\nevent: {event.kind}\ndata: {json.dumps(event.to_json())}\n\n".encode()


async def watch(request: web.Request) -> web.StreamResponse:
    """Send all instances, then changes of state and of meta in turns."""
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)
    held = [instance(number) for number in range(NODES * INSTANCES)]
    await response.write(b"".join(text(ServiceEvent("added", now(), it)) for it in held))
    await response.write(text(ServiceEvent("synced", now())))
    ended = asyncio.get_running_loop().create_future()  # by cancellation, when the reader goes
    turns: list[InstanceState] = ["passing", "passing", "passing", "warning"]
    states = itertools.cycle(turns)
    for number in itertools.cycle(range(0, len(held), 77)):
        before, held[number] = held[number], instance(number, next(states))
        await response.write(text(ServiceEvent("updated", now(), held[number], before, "check")))
        await asyncio.wait([ended], timeout=1 / CHANGES_PER_SECOND)
    return response


def application() -> web.Application:
    """Return the server."""
    members = [
        Member(f"node-{number}", 1, "10.0.0.5:7800", "alive", INSTANCES, 400, None, "1").to_json()
        for number in range(NODES)
    ]
    answers: dict[str, Any] = {
        "/v1/members": members,
        "/v1/status": {"node": "node-0", "cluster": "crowd", "ready": True, "isolated": False}
        | {"incarnation": 1, "uptime_ms": 3_600_000},
        "/v1/history": [],
    }

    async def answer(request: web.Request) -> web.Response:
        return web.json_response(answers[request.path])

    async def shown(_: web.Request) -> web.Response:
        return web.Response(text=page.live().html, content_type="text/html")

    served = web.Application()
    served.add_routes([web.get(path, answer) for path in answers])
    served.add_routes([web.get("/ui", shown), web.get("/v1/watch", watch)])
    return served


async def busy(session: CDPSession) -> float:
    """Return the processor seconds of the tab's main thread."""
    metrics = (await session.send("Performance.getMetrics"))["metrics"]
    return float(next(it["value"] for it in metrics if it["name"] == "TaskDuration"))


async def share(program: str) -> float:
    """Open the page, and return which part of a core it takes when all is shown."""
    from playwright.async_api import async_playwright

    runner = web.AppRunner(application(), shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        async with async_playwright() as playwright:
            browser = await playwright.chromium.launch(executable_path=program, args=QUIET)
            opened = await browser.new_page(viewport={"width": 1440, "height": 900})
            await opened.goto(f"http://127.0.0.1:{runner.addresses[0][1]}/ui")
            await opened.locator("#services .row").nth(SERVICES - 1).wait_for()
            session = await opened.context.new_cdp_session(opened)
            await session.send("Performance.enable", {"timeDomain": "threadTicks"})
            await opened.wait_for_timeout(2_000)  # the first rendering
            before = await busy(session)
            await opened.wait_for_timeout(SECONDS * 1_000)
            found = (await busy(session) - before) / SECONDS
            await browser.close()
            return found
    finally:
        await runner.cleanup()


def test_a_busy_cluster_costs_little() -> None:
    """Less than a tenth of a core."""
    taken = asyncio.run(share(chromium()))
    print(f"{taken:.1%} of a core")
    assert taken < SHARE_MAX
