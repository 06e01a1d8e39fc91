"""Presence for browsers: many sockets on one uvicorn with `PresenceApp`, each in many topics.

Every socket keeps its lists from state and diffs, and they are compared with the expected ones:
after all have joined, and after half of the sockets have closed. The floor is the same uvicorn with
the same sockets, which only returns their frames. Needs the dependency group `doors`.
"""

import asyncio
import json
import resource
import sys
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from discoagent import Disco
from tests.agent.harness import AgentProcess, Cluster
from tests.benchmarks.kit.processes import ran, resident
from tests.benchmarks.kit.report import at_most, row, title
from tests.processes import Running

PATIENCE = 120.0  # seconds for each step
MIB = 2**20


class Tab:
    """One user with one socket, and the keys that it is shown in each of its topics, by ref."""

    def __init__(self, name: str, topics: list[str]) -> None:
        self.name = name
        self.shown: dict[str, dict[str, str]] = {topic: {} for topic in topics}
        self.frames = 0
        self.socket: Any = None

    async def join(self) -> None:
        """Join all topics, and apply what comes until the socket is closed."""
        for ref, topic in enumerate(self.shown):
            frame = [str(ref), str(ref), topic, "phx_join", {"name": self.name}]
            await self.socket.send(json.dumps(frame))
        async for text in self.socket:
            self.frames += 1
            _, _, topic, event, body = json.loads(text)
            if event == "phx_reply":
                assert body["status"] == "ok", body
            elif event == "presence_state":
                self.shown[topic] = _keys(body)
            elif event == "presence_diff":
                self.shown[topic].update(_keys(body["joins"]))
                for ref in _keys(body["leaves"]):
                    del self.shown[topic][ref]


def _keys(state: Any) -> dict[str, str]:
    return {meta["phx_ref"]: key for key, it in state.items() for meta in it["metas"]}


def main(*, sockets: int = 1_000, topics: int = 2_000, each: int = 20) -> None:
    """Measure, and print each figure beside its floor."""
    title(f"browsers: {sockets * each:,} presences on {sockets:,} sockets in {topics:,} topics")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))

    def tabs() -> list[Tab]:
        return [
            Tab(f"user-{n}", [f"room:{(n * each + it) % topics}" for it in range(each)])
            for n in range(sockets)
        ]

    with _uvicorn("bare") as (url, pid):
        floor = asyncio.run(_floor(url, pid, tabs()))
    with Cluster("a") as cluster, _uvicorn("presence", cluster["a"].socket) as (url, pid):
        asyncio.run(_measure(url, pid, cluster["a"], tabs(), floor))


@contextmanager
def _uvicorn(factory: str, agent: str = "") -> Iterator[tuple[str, int]]:
    argv = [sys.executable, "-m", "uvicorn", "--factory", f"tests.benchmarks.kit.rooms:{factory}"]
    with Running([*argv, "--port", "0", "--lifespan", "off"], {"DISCO_SOCKET": agent}) as server:
        yield "ws" + server.line(r"running on http(\S+)")[1], server.process.pid


@asynccontextmanager
async def _joining(url: str, tabs: list[Tab]) -> AsyncIterator[None]:
    """Connect the tabs, which offer compression as browsers do; then all join at once."""
    from websockets.asyncio.client import connect

    for tab in tabs:
        tab.socket = await connect(
            f"{url}/websocket?vsn=2.0.0", ping_interval=None, close_timeout=PATIENCE, proxy=None
        )
    async with asyncio.TaskGroup() as group:
        for tab in tabs:
            group.create_task(tab.join())
        yield
        await _close(tabs)


async def _close(tabs: list[Tab]) -> None:
    await asyncio.gather(*(tab.socket.close() for tab in tabs))


async def _until_none(wrong: Callable[[], int]) -> tuple[float, int]:
    """Return the seconds until nothing is wrong, and how much still is if that takes too long."""
    began = time.monotonic()
    while (left := wrong()) and time.monotonic() - began < PATIENCE:
        await asyncio.sleep(0.5)
    return time.monotonic() - began, left


async def _floor(url: str, pid: int, tabs: list[Tab]) -> int:
    async with _joining(url, tabs):
        _, left = await _until_none(lambda: sum(it.frames < len(it.shown) for it in tabs))
        assert not left
        return resident(pid)


async def _agree(figure: str, tabs: list[Tab], disco: Disco) -> None:
    """Wait until these tabs see exactly each other, and print how many lists are wrong."""
    expected = defaultdict(list)
    for tab in sorted(tabs, key=lambda it: it.name):
        for topic in tab.shown:
            expected[topic].append(tab.name)
    seconds, wrong = await _until_none(
        lambda: sum(
            sorted(keys.values()) != expected[topic]
            for tab in tabs
            for topic, keys in tab.shown.items()
        )
    )
    for topic, names in expected.items():
        wrong += Counter(it.key for it in disco.tracked(topic)) != Counter(names)
    row(figure, f"{seconds:.1f} s, {wrong} wrong lists", "-", at_most("wrong", wrong, 0))


async def _measure(url: str, pid: int, agent: AgentProcess, tabs: list[Tab], floor: int) -> None:
    with Disco(agent.socket) as disco:
        idle = resident(agent.pid)
        async with _joining(url, tabs):
            before = ran(pid), ran(agent.pid)
            await _agree("all join at once, until all see all", tabs, disco)
            used = f"server {ran(pid) - before[0]:.1f} s, agent {ran(agent.pid) - before[1]:.1f} s"
            row("processor time for that", used)
            _memory("the server, memory", resident(pid), floor, 250)
            _memory("the agent, memory (floor: empty)", resident(agent.pid), idle, 80)
            half = len(tabs) // 2
            closing = asyncio.create_task(_close(tabs[half:]))
            await _agree("half close, until the rest see it", tabs[:half], disco)
            await closing


def _memory(figure: str, used: int, floor: int, goal: int) -> None:
    met = at_most("RSS", used / MIB, goal, " MiB")
    row(figure, f"{used / MIB:.0f} MiB", f"{floor / MIB:.0f} MiB", met, ratio=used / floor)
