"""The proxy: the cost of a change, its memory, and a call beside one through a plain haproxy.

One real agent has all instances. Each second, one of them moves to another port. The CPU time and
the memory are those of the feeder and haproxy together, and the file is on a tmpfs, as under
systemd. An effect lasts from the registration until haproxy has enabled the server.

The calls are GETs on one kept connection, to a third haproxy that answers them itself. The plain
haproxy has a fixed list, and also makes a new connection for each call.
"""

import itertools
import socket
import tempfile
import time
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from discoagent.cli.commands.proxy.haproxy import RuntimeApi
from discoagent.cli.commands.proxy.requirements import haproxy_problem, haproxy_program
from discoagent.client import Disco, Spec
from tests.agent.harness import STEADY, Cluster
from tests.benchmarks.kit.load import pause
from tests.benchmarks.kit.processes import alone, ran
from tests.benchmarks.kit.report import at_most, in_turns, quantile, row, timed, times, title
from tests.doors.proxy.world import Proxy
from tests.ports import free_port
from tests.processes import Running
from tests.waiting import DEADLINE, wait_until

SIZES = ((300, 10), (10, 10), (300, 100), (3_000, 10))  # services, and instances of each
SETTLE_SECONDS = 35  # for the first check of each server
MIB = 1024 * 1024
COMMON = """
global
    nbthread {threads}
    maxconn 100
listen it
    mode http
    bind 127.0.0.1:{port}
    timeout connect 1s
    timeout client 1h
    timeout server 1h
"""
ANSWERING = "    http-request return status 200\n"
PLAIN = "    option http-server-close\n    option http-pretend-keepalive\n"


def main(*, sizes=SIZES, changes=30, interval=1.0, calls=2_000, settle=SETTLE_SECONDS):
    title(f"proxy: a change each {interval:g} s")
    if problem := haproxy_problem():
        row("the proxy", problem)
        return
    first = None
    for services, each in sizes:
        name = f"{services:,} services of {each}"
        with _proxy(services, each, settle) as (proxy, disco):
            moves = _moves(disco, services)
            pids, reloads = _pids(proxy), proxy.reloads
            idle = _seconds(pids, lambda: pause(interval), changes // 3 + 1)
            busy = _seconds(pids, lambda m=moves: (next(m), pause(interval)), changes)
            effects = [_effect(proxy, moves, interval) for _ in range(changes // 3 + 1)]
            is_first, first = first is None, first or busy
            share, memory = 100 * busy / interval, alone(pids) / MIB
            goals = [at_most("share", share, 5, " %"), at_most("memory", memory, 130, " MiB")]
            growth = [at_most("growth", busy / first, 3)]
            measured, floor = (
                f"{share:.2f} % of a core, {memory:.0f} MiB",
                f"idle {100 * idle / interval:.2f} %",
            )
            row(name, measured, floor, *(goals if is_first else growth), ratio=busy / first)
            reloads = proxy.reloads - reloads
            row(
                f"{name}: the effect",
                f"p50 {quantile(effects, 0.5):.3f}  max {max(effects):.3f} s",
                f"{reloads} reloads",
                at_most("max", max(effects), 0.5, " s"),
                at_most("reloads", reloads, 0),
            )
            if is_first:
                _calls(proxy, disco, calls, settle)


@contextmanager
def _proxy(services, each, settle):
    with (
        Cluster("a", settings=STEADY) as cluster,
        Disco(cluster["a"].socket, timeout=10 * DEADLINE) as disco,
        tempfile.TemporaryDirectory(dir="/dev/shm") as directory,
        closing(Proxy(cluster["a"], directory=Path(directory))) as proxy,
    ):
        for number in range(services):
            places = (f"127.77.{number % 250}.{it + 1}" for it in range(each))
            specs = [Spec(f"s{number}", 9, id=f"i{at}", address=it) for at, it in enumerate(places)]
            disco.register_many(specs, hold=False)
        proxy.start_feeder()
        proxy.start_haproxy()
        for _ in range(2):  # the feeder compares the whole file once
            service, port = next(_moves(disco, 1, free_port()))
            wait_until(lambda s=service, p=port: _is_enabled(proxy, s, p))
        pause(settle)
        yield proxy, disco


def _pids(proxy):
    return [proxy.feeder.process.pid, proxy.haproxy.process.pid, *proxy.workers()]


def _moves(disco, services, first_port=20_000):
    """Move an instance at each step; yield its service and its new port."""
    for port in itertools.count(first_port):
        service = f"s{port * 7 % services}"
        disco.register(service, port=port, id="i0", address="127.77.0.1", replace=True, hold=False)
        yield service, port


def _seconds(pids, step, count):
    """Return the CPU time that the processes take for a step."""
    before = sum(map(ran, pids))
    for _ in range(count):
        step()
    return (sum(map(ran, pids)) - before) / count


def _is_enabled(proxy, service, port):
    with closing(RuntimeApi(proxy.directory)) as api:
        server = api.servers(backend := f"to:{service}")[backend].get(f"127.77.0.1:{port}")
    return server is not None and server.is_enabled


def _effect(proxy, moves, interval):
    pause(interval)
    began = time.monotonic()
    service, port = next(moves)
    wait_until(lambda: _is_enabled(proxy, service, port))
    return time.monotonic() - began


def _calls(proxy, disco, calls, settle):
    with ExitStack() as undo:

        def start(name, threads, lines):
            file, port = proxy.directory / f"{name}.cfg", free_port()
            file.write_text(COMMON.format(port=port, threads=threads) + lines)
            process = undo.enter_context(Running([haproxy_program(), "-db", "-f", str(file)]))
            return port, process.process.pid

        def caller(port):
            link = undo.enter_context(wait_until(lambda: _connected(port)))

            def call():
                link.sendall(b"GET /items?id=7 HTTP/1.1\r\nHost: called.localhost:8400\r\n\r\n")
                assert link.recv(4_096).startswith(b"HTTP/1.1 200")

            return timed(call)

        ports = [start(f"instance{it}", 1, ANSWERING)[0] for it in range(2)]
        servers = "".join(f"    server s{it} 127.0.0.1:{it}\n" for it in ports)
        plain_port, plain = start("plain", 2, PLAIN + servers)
        for port in ports:
            caller(port)
            disco.register("called", port=port, address="127.0.0.1", hold=False)
        proxy.wait_for("called", ports)
        ours, theirs = caller(proxy.port), caller(plain_port)
        pids = [int(proxy.worker()), plain]
        pause(settle)
        before = [ran(it) for it in pids]
        pair = in_turns(5, calls, ours, theirs)
        used, floor = (
            1e6 * (ran(it) - at) / (5 * calls) for it, at in zip(pids, before, strict=True)
        )
        times("a call", pair, at_most("ratio", pair.ratio, 1.5))
        ratio = used / (floor or 1)
        goal = at_most("ratio", ratio, 1.5)
        row("a call: haproxy's CPU time", f"{used:.0f} µs", f"{floor:.0f} µs", goal, ratio=ratio)


def _connected(port):
    try:
        return socket.create_connection(("127.0.0.1", port), DEADLINE)
    except ConnectionRefusedError:
        return None
