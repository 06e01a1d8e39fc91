"""A chat server of Django Channels without clients, before and after 2,000 visits.

Its group gets about 50 messages a second throughout, while clients come and go, 20 at a time. Some
consumers end without `disconnect`, and so stay in the group. The figures are the server's share of
a core and its memory; the floor is the same server before the visits. Needs uvicorn and websockets.
"""

import asyncio
import sys
from importlib.util import find_spec

from tests.agent.harness import Cluster
from tests.benchmarks.kit.processes import load_of, resident
from tests.benchmarks.kit.report import at_most, row, title
from tests.processes import Running

SITE = "tests.adapters.django_site"
AT_ONCE = 20


def main(*, visits: int = 2_000, expiry: float = 10, seconds: float = 5) -> None:
    """Measure, and print each figure beside its floor."""
    title(f"closed_tabs: a server without clients after {visits:,} visits; expiry is {expiry:g} s")
    if missing := [it for it in ("channels", "uvicorn", "websockets") if find_spec(it) is None]:
        row("after expiry", f"not installed: {', '.join(missing)}")
        return
    argv = [sys.executable, "-m", "uvicorn", "--host", "127.0.0.1", "--port", "0"]
    argv += ["--lifespan", "off", f"{SITE}.asgi:application"]
    environ = {"DJANGO_SETTINGS_MODULE": f"{SITE}.settings", "PREFIX": "tabs"}
    with Cluster("a") as cluster:
        socket = cluster["a"].socket
        with Running(argv, environ | {"DISCO_SOCKET": socket, "EXPIRY": str(expiry)}) as server:
            server.expect_traceback()  # of a consumer that sends to a client that has left
            asyncio.run(_measure(server, socket, visits, expiry, seconds))


async def _measure(
    server: Running, socket: str, visits: int, expiry: float, seconds: float
) -> None:
    url, pid = "ws://" + server.line(r"running on http://(127\S+)")[1] + "/room", server.process.pid
    talking = asyncio.create_task(_talk(socket))
    await _visit(url, 1)  # the server listens from its first client on
    floor, memory = await asyncio.to_thread(load_of, [pid], seconds), resident(pid)
    await asyncio.gather(*(_visit(url, visits // AT_ONCE) for _ in range(AT_ONCE)))
    for when, wait in (("before expiry", 0), ("after expiry", expiry)):
        await asyncio.sleep(wait)
        load = await asyncio.to_thread(load_of, [pid], seconds)
        goals = [at_most("time", load / floor, 1.25, "x")] if wait else []
        row(
            f"{when}, share of a core",
            f"{load:.1f} %",
            f"{floor:.1f} %",
            *goals,
            ratio=load / floor,
        )
    after = resident(pid)
    row("memory", f"{after / 2**20:.0f} MiB", f"{memory / 2**20:.0f} MiB", ratio=after / memory)
    assert talking.cancel(), talking.exception()
    await asyncio.wait([talking])


async def _talk(socket: str) -> None:
    from discoagent.adapters.channels import ChannelLayer

    layer = ChannelLayer(prefix="tabs", socket=socket)
    try:
        while True:
            sending = layer.group_send("room", {"type": "show", "text": "hello"})
            await asyncio.gather(sending, asyncio.sleep(0.02))
    finally:
        await layer.close()


async def _visit(url: str, times: int) -> None:
    from websockets.asyncio.client import connect

    for _ in range(times):
        async with connect(url, proxy=None, max_queue=None) as tab:
            await tab.recv()
