"""An application whose forked workers all seed `random` alike. Run it with an agent's socket.

For each way to choose an instance of `api`, it prints the ports that each worker got, as JSON.
"""

import asyncio
import json
import math
import multiprocessing
import random
import sys
from contextlib import contextmanager, redirect_stdout
from functools import partial
from io import StringIO

from discoagent import Disco
from discoagent.adapters import balancer
from discoagent.aio import AsyncDisco
from discoagent.cli import main
from tests.adapters.callers import API, CALLERS
from tests.waiting import DEADLINE

WORKERS, CALLS = 2, 75


@contextmanager
def blocking(socket, *, require=True, **options):
    with Disco(socket, timeout=DEADLINE, require=require) as disco:
        yield lambda: disco.resolve("api", **options).port


@contextmanager
def asynchronous(socket):
    disco = AsyncDisco(socket, timeout=DEADLINE)
    with asyncio.Runner() as runner:
        yield lambda: runner.run(disco.resolve("api")).port
        runner.run(disco.close())


@contextmanager
def adapter(caller, socket, **options):
    with caller(socket, **options) as call:
        yield lambda: int(call("GET", API).text.rpartition(":")[2])


@contextmanager
def command(socket):
    def resolve():
        argv = ["--socket", socket, "--timeout", f"{DEADLINE}s", "resolve", "api", "--one"]
        with redirect_stdout(StringIO()) as out:
            main.main(argv, standalone_mode=False)
        return int(out.getvalue().rpartition(":")[2])

    yield resolve


WAYS = {
    "Disco": blocking,
    "Disco, require=False": partial(blocking, require=False),
    "Disco, prefer": partial(blocking, prefer={"zone": "a"}),
    "AsyncDisco": asynchronous,
    **{name: partial(adapter, it) for name, it in CALLERS.items()},
    "balance=False": partial(adapter, CALLERS["httpx"], balance=False),
    "resolve --one": command,
}


def work(way, calls):
    """Return the chosen ports, and whether the application's generator stayed untouched."""
    ports = []
    with WAYS[way](sys.argv[1]) as choose:
        for _ in range(calls):
            random.seed(42)
            ports.append(choose())
    return ports, random.getstate() == random.Random(42).getstate()


def in_a_fork(way):
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return pool.apply(work, (way, CALLS))


if __name__ == "__main__":
    balancer.SLOW_MARGIN_SECONDS = math.inf  # on a busy machine, an instance may seem slow
    for name in WAYS:
        work(name, 1)  # the workers inherit whatever a first choice sets up
    print(json.dumps({way: [in_a_fork(way) for _ in range(WORKERS)] for way in WAYS}))
