"""How many calls meet a sick instance through each adapter, beside haproxy.

Four instances answer in 4 ms, and one of them is sick. A call has met it if it got its answer,
failed, or took as long as a timeout: 0.4 s in haproxy, and 0.5 s in the callers. On an overloaded
machine healthy calls do that too.
"new": a client for each call.

haproxy has `balance leastconn` and `observe layer7 error-limit 3`. The clients have
`trust_env=False`, because with `SSL_CERT_FILE` set, each new httpx client would load the
certificates again. The time of a call includes the caller's own wait for a processor, so a starved
caller does not notice a slow instance.
"""

import asyncio
import json
import logging
import shutil
import socket
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from functools import partial
from itertools import product
from subprocess import check_output
from typing import Any

import httpx
import requests

from discoagent.adapters.httpx import AsyncTransport, Transport
from discoagent.adapters.requests import Adapter
from discoagent.client import Disco, Spec
from discoagent.testing import Agent
from tests.agent.harness import scratch_directory
from tests.benchmarks.kit.processes import ROOT
from tests.benchmarks.kit.report import at_most, row, title
from tests.ports import free_port
from tests.processes import Running
from tests.waiting import wait_until

SICKNESSES = ("dropped", "hangs", "503", "slow")
AT_ONCE = (1, 6)
TIMEOUT_SECONDS, LATE_SECONDS, PERCENT_MAX = 0.5, 0.4, 3
SERVERS = r"""
import contextlib, socket, sys, threading, time
def serve(end, does):
    with end, contextlib.suppress(OSError):
        while end.recv(65_536):
            if does != "hangs":
                time.sleep({"well": 0.004, "slow": 0.3, "503": 0}[does])
                status = {"well": b"200 OK", "slow": b"202 Late", "503": b"503 Down"}[does]
                end.sendall(b"HTTP/1.1 %s\r\nContent-Length: 0\r\n\r\n" % status)
def accept(listener, does):
    while True:
        threading.Thread(target=serve, args=(listener.accept()[0], does)).start()
listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(4)]
for listener, does in zip(listeners, ["well"] * 3 + sys.argv[1:]):
    if does == "dropped":  # with a full backlog, the kernel drops each SYN
        listener.listen(0)
        filler = socket.create_connection(listener.getsockname())
    else:
        threading.Thread(target=accept, args=(listener, does)).start()
print("ports", *(it.getsockname()[1] for it in listeners), flush=True)
threading.Event().wait()
"""
HAPROXY = """
global
    maxconn 100
listen api
    mode http
    bind 127.0.0.1:{port}
    balance leastconn
    option redispatch 1
    option httpchk
    timeout connect 400ms
    timeout server 400ms
    timeout client 10s
    default-server check observe layer7 error-limit 3 on-error mark-down
"""


def main(*, calls: int = 400, sicknesses: tuple[str, ...] = SICKNESSES) -> None:
    """Measure each sickness in a process of its own, in turn: to a starved caller all look slow."""
    title(f"balancing: of {calls} calls, those that meet the sick instance; one; six at a time")
    commands = [[sys.executable, "-m", __name__, it, str(calls)] for it in sicknesses]
    with Agent():
        outputs = map(partial(check_output, cwd=ROOT), commands)
        for sickness, met in zip(sicknesses, map(json.loads, outputs), strict=True):
            proxied = met.pop("haproxy", None)
            floor = "haproxy {}; {}".format(*proxied) if proxied else "haproxy is not installed"
            for name, (one, six) in met.items():
                goal = at_most("share", 100 * max(one, six) / calls, PERCENT_MAX, " %")
                row(f"{sickness}: {name}", f"{one}; {six}", floor, goal)


def _measure(sickness: str, calls: int) -> dict[str, list[int]]:
    callers = {
        "httpx": partial(_in_threads, _httpx),
        "requests": partial(_in_threads, _requests),
        "httpx, new": partial(_in_threads, _httpx, new=True),
        "requests, new": partial(_in_threads, _requests, new=True),
        "async httpx": _in_tasks,
        "async httpx, new": partial(_in_tasks, new=True),
        "async httpx, asyncio.timeout": partial(_in_tasks, cancels=True),
    }
    met: dict[str, list[int]] = {}
    with Disco() as disco, Running([sys.executable, "-c", SERVERS, sickness]) as servers:
        ports = [int(it) for it in servers.line(r"ports (.*)")[1].split()]
        for number, (name, at_once) in enumerate(product(callers, AT_ONCE)):
            service = f"api-{sickness}-{number}"  # new registrations have clean records
            disco.register_many([Spec(service, it, address="127.0.0.1") for it in ports])
            url = f"http://{service}.service.disco.internal/"
            met.setdefault(name, []).append(callers[name](url, calls, at_once))
        for at_once in AT_ONCE if shutil.which("haproxy") else ():
            with _haproxy(ports) as url:
                met.setdefault("haproxy", []).append(_in_threads(_requests, url, calls, at_once))
    return met


@contextmanager
def _haproxy(ports: list[int]) -> Iterator[str]:
    port = free_port()

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with ExitStack() as stack:
        file = stack.enter_context(scratch_directory()) / "haproxy.cfg"
        servers = "".join(f"    server s{it} 127.0.0.1:{it}\n" for it in ports)
        file.write_text(HAPROXY.format(port=port) + servers)
        stack.enter_context(Running(["haproxy", "-db", "-f", str(file)]))
        wait_until(listens)
        yield f"http://127.0.0.1:{port}/"


def _httpx() -> httpx.Client:
    return httpx.Client(transport=Transport(trust_env=False))


def _async() -> httpx.AsyncClient:
    return httpx.AsyncClient(transport=AsyncTransport(trust_env=False))


def _requests() -> requests.Session:
    session = requests.Session()
    session.trust_env = False  # a proxy of the environment would get the requests for haproxy
    session.mount("http://", Adapter())
    return session


def _in_threads(
    make: Callable[[], Any], url: str, calls: int, at_once: int, *, new: bool = False
) -> int:
    def meets(_: int) -> bool:
        with (
            suppress(httpx.TransportError, requests.RequestException),
            make() if new else nullcontext(shared) as client,
        ):
            began = time.monotonic()
            status = client.get(url, timeout=TIMEOUT_SECONDS).status_code
            return status != 200 or time.monotonic() - began > LATE_SECONDS
        return True

    with make() as shared, ThreadPoolExecutor(at_once) as threads:
        return sum(threads.map(meets, range(calls)))


def _in_tasks(
    url: str, calls: int, at_once: int, *, new: bool = False, cancels: bool = False
) -> int:
    outer, inner = (TIMEOUT_SECONDS, None) if cancels else (None, TIMEOUT_SECONDS)
    turns = asyncio.Semaphore(at_once)

    async def meets(shared: httpx.AsyncClient) -> bool:
        with suppress(httpx.TransportError, TimeoutError):
            async with (
                turns,
                _async() if new else nullcontext(shared) as client,
                asyncio.timeout(outer),
            ):
                began = time.monotonic()
                status = (await client.get(url, timeout=inner)).status_code
                return status != 200 or time.monotonic() - began > LATE_SECONDS
        return True

    async def count() -> int:
        async with _async() as shared:
            return sum(await asyncio.gather(*(meets(shared) for _ in range(calls))))

    return asyncio.run(count())


if __name__ == "__main__":
    logging.getLogger("discoagent").setLevel(logging.ERROR)
    print(json.dumps(_measure(sys.argv[1], int(sys.argv[2]))))
