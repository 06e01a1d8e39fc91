"""What an adapter adds to a request, beside the bare library with the address in the URL.

The processor time of the calling thread for a GET over an open connection, as the mean of a series
without pauses. All instances have the address of one server, so both sides use one connection.
"after a pause": single requests, each of which has to ask the agent.
"""

import asyncio
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

import httpx
import requests

from discoagent.adapters.httpx import AsyncTransport, Transport
from discoagent.adapters.requests import Adapter
from discoagent.client import Disco, Spec
from discoagent.client._sync.resolver import REUSE_SECONDS
from discoagent.testing import Agent
from tests.benchmarks.kit.report import at_most, in_turns, row, title
from tests.processes import Running

ADDED_MS_MAX = 0.3
SERVER = r"""
import socket, threading
def serve(end):
    while end.recv(65_536):
        end.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
listener = socket.create_server(("127.0.0.1", 0))
print("port", listener.getsockname()[1], flush=True)
while True:
    threading.Thread(target=serve, args=(listener.accept()[0],)).start()
"""

Series = Callable[[str, int], object]
"""Requests a URL so many times."""


def main(*, rounds: int = 9, requests_each: int = 200, sizes: tuple[int, ...] = (3, 1_000)) -> None:
    """Measure, and print each figure beside its floor."""
    title("adapters: processor time of the caller for a GET")
    with Agent(), Disco() as disco, Running([sys.executable, "-c", SERVER]) as server:
        port = int(server.line(r"port (\d+)")[1])
        for size in sizes:
            service = f"api{size}"
            disco.register_many(
                [Spec(service, port, id=f"i{it}", address="127.0.0.1") for it in range(size)]
            )
            named, plain = f"http://{service}.service.disco.internal/", f"http://127.0.0.1:{port}/"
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


def _ms(series: Series, url: str, count: int) -> float:
    if count == 1:
        time.sleep(REUSE_SECONDS)
    began = time.thread_time()
    series(url, count)
    return (time.thread_time() - began) * 1000 / count


@contextmanager
def _httpx(*, adapted: bool) -> Iterator[Series]:
    with httpx.Client(transport=Transport() if adapted else httpx.HTTPTransport()) as client:
        yield lambda url, count: [client.get(url).status_code for _ in range(count)]


@contextmanager
def _async(*, adapted: bool) -> Iterator[Series]:
    transport = AsyncTransport() if adapted else httpx.AsyncHTTPTransport()
    client = httpx.AsyncClient(transport=transport)

    async def series(url: str, count: int) -> None:
        for _ in range(count):
            await client.get(url)

    with asyncio.Runner() as runner:
        yield lambda url, count: runner.run(series(url, count))
        runner.run(client.aclose())


@contextmanager
def _requests(*, adapted: bool) -> Iterator[Series]:
    with requests.Session() as session:
        session.trust_env = False  # a proxy of the environment would get the bare requests
        if adapted:
            session.mount("http://", Adapter())
        yield lambda url, count: [session.get(url).status_code for _ in range(count)]
