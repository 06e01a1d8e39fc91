"""What an adapter adds to a request, beside the bare library with the address in the URL.

The CPU time of the calling thread for a GET, as the mean of a series without pauses. Each
instance has an address of its own. The bare library draws among the same addresses, with pools of
the same size, so both sides connect equally often.
"after a pause": single requests, each of which has to ask the agent.

In a series an adapter asks the agent every 50 ms. The agent's own time is not counted.
"""

import asyncio
import random
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

import httpx
import requests

from discoagent.adapters.httpx import AsyncTransport, Transport
from discoagent.adapters.requests import POOLS, Adapter
from discoagent.client import Disco, Spec
from discoagent.client._sync.resolver import REUSE_SECONDS
from discoagent.testing import Agent
from tests.benchmarks.kit.report import at_most, in_turns, row, title
from tests.processes import Running

ADDED_MS_MAX = 0.3
SERVER = r"""
import resource, selectors, socket, sys, threading
resource.setrlimit(resource.RLIMIT_NOFILE, resource.getrlimit(resource.RLIMIT_NOFILE)[1:] * 2)
def serve(end):
    while end.recv(65_536):
        end.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
listeners = [socket.create_server((it, 0)) for it in sys.argv[1:]]
selector = selectors.DefaultSelector()
for it in listeners:
    selector.register(it, selectors.EVENT_READ)
print("ports", *(it.getsockname()[1] for it in listeners), flush=True)
while True:
    for key, _ in selector.select():
        threading.Thread(target=serve, args=(key.fileobj.accept()[0],)).start()
"""

Series = Callable[[list[str]], object]
"""Requests each URL."""


def main(*, rounds: int = 9, requests_each: int = 200, sizes: tuple[int, ...] = (3, 1_000)) -> None:
    """Measure, and print each figure beside its floor."""
    title("adapters: CPU time of the caller for a GET")
    addresses = [f"127.0.{it // 250}.{1 + it % 250}" for it in range(max(sizes))]
    with Agent(), Disco() as disco, Running([sys.executable, "-c", SERVER, *addresses]) as server:
        ports = [int(it) for it in server.line(r"ports (.*)")[1].split()]
        for size in sizes:
            service = f"api{size}"
            disco.register_many(
                [Spec(service, ports[it], id=f"i{it}", address=addresses[it]) for it in range(size)]
            )
            named = [f"http://{service}.service.disco.internal/"]
            plain = [f"http://{addresses[it]}:{ports[it]}/" for it in range(size)]
            for name, made in (("httpx", _httpx), ("async httpx", _async), ("requests", _requests)):
                with made(adapted=True) as ours, made(adapted=False) as bare:
                    sides = partial(_ms, ours, named), partial(_ms, bare, plain)
                    _compare(f"{name}, {size:,} instances", rounds, sides, requests_each)
                    _compare("  after a pause", rounds, sides, 1)


def _compare(what: str, rounds: int, sides: tuple[Callable[[int], float], ...], count: int) -> None:
    figure, floor = (partial(it, count) for it in sides)
    figure(), floor()  # connects
    pair = in_turns(rounds, 1, figure, floor)
    added = pair.figure.p50 - pair.floor.p50
    goal = at_most("added", added, ADDED_MS_MAX, " ms")
    measured = f"{pair.figure.p50:.3f} ms ({added:+.3f})"
    row(what, measured, f"{pair.floor.p50:.3f} ms", goal, ratio=pair.ratio)


def _ms(series: Series, urls: list[str], count: int) -> float:
    if count == 1:
        time.sleep(REUSE_SECONDS)
    drawn = random.choices(urls, k=count)
    began = time.thread_time()
    series(drawn)
    return (time.thread_time() - began) * 1000 / count


@contextmanager
def _httpx(*, adapted: bool) -> Iterator[Series]:
    with httpx.Client(transport=Transport() if adapted else httpx.HTTPTransport()) as client:
        yield lambda urls: [client.get(url).status_code for url in urls]


@contextmanager
def _async(*, adapted: bool) -> Iterator[Series]:
    transport = AsyncTransport() if adapted else httpx.AsyncHTTPTransport()
    client = httpx.AsyncClient(transport=transport)

    async def series(urls: list[str]) -> None:
        for url in urls:
            await client.get(url)

    with asyncio.Runner() as runner:
        yield lambda urls: runner.run(series(urls))
        runner.run(client.aclose())


@contextmanager
def _requests(*, adapted: bool) -> Iterator[Series]:
    with requests.Session() as session:
        session.trust_env = False  # a proxy of the environment would get the bare requests
        session.mount("http://", Adapter() if adapted else requests.adapters.HTTPAdapter(POOLS))
        yield lambda urls: [session.get(url).status_code for url in urls]
