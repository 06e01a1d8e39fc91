"""No request is lost while uvicorn servers on one node, or the agents of either node, restart."""

import itertools
import signal
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest

from discoagent import Disco
from discoagent.testing import Agent
from tests.adapters.callers import API, CALLERS, NO_ANSWER
from tests.agent.harness import Cluster
from tests.ports import free_port
from tests.processes import Running
from tests.waiting import wait_until

pytestmark = pytest.mark.doors

GETS = 1_000  # at least, through each adapter
SERVER = r"""
import socket, sys, threading, time
def serve(end):
    while end.recv(65_536):
        time.sleep(0.02)
        end.sendall(f"HTTP/1.1 204 OK\r\nPort: {sys.argv[1]}\r\n\r\n".encode())
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while True:
    threading.Thread(target=serve, args=(listener.accept()[0],)).start()
"""


class Deployment:
    """Three servers on the node `servers`, which are called from the node `callers`."""

    def __init__(self, cluster, stack):
        self.cluster = cluster
        self.socket = str(cluster["callers"].socket)
        self.started = []
        self._stack = stack
        self.servers = [self.start() for _ in range(3)]
        with Disco(self.socket) as disco:
            disco.wait("api", 3, timeout=30)
        for server in self.servers:
            server.line("Uvicorn running")

    def start(self):
        port = str(free_port())
        argv = [sys.executable, "-m", "uvicorn", "tests.adapters.shop:app", "--no-access-log"]
        environ = {"PORT": port, "MARK": str(self.cluster.directory / "mark")}
        environ["DISCO_SOCKET"] = str(self.cluster["servers"].socket)
        server = Running([*argv, "--host", "127.0.0.1", "--port", port], environ)
        self._stack.enter_context(server)
        server.expect_end(-signal.SIGKILL)  # by itself
        self.started.append(server)
        return server

    def posts(self):
        """Return how often each POST has arrived, after the end of all servers."""
        for server in self.started:
            server.signal(signal.SIGKILL)
            server.code()
        return Counter(it for each in self.started for it in each.lines if "got POST" in it)

    @contextmanager
    def traffic(self):
        """Call through each adapter, from before the block until after it. A GET must not fail.

        Yields a function that returns when each has made some more requests.
        """
        over, counts = threading.Event(), dict.fromkeys(CALLERS, 0)

        def work(name):
            with CALLERS[name](self.socket) as call:
                for counts[name] in itertools.count():
                    if over.is_set() and counts[name] >= GETS:
                        return
                    assert call("GET", API).status_code == 204
                    if counts[name] % 5 == 0:
                        with suppress(*NO_ANSWER):
                            call("POST", f"{API}/?{name}-{counts[name]}")

        def go_on():
            goals = {name: count + 20 for name, count in counts.items()}
            wait_until(lambda: all(counts[it] >= goals[it] or calls[it].done() for it in goals))

        with ThreadPoolExecutor(len(CALLERS)) as threads:
            calls = {name: threads.submit(work, name) for name in CALLERS}
            try:
                go_on()
                yield go_on
                go_on()
            finally:
                over.set()
            for it in calls.values():
                it.result()
        posts = self.posts()
        assert len(posts) > GETS / 5
        assert set(posts.values()) == {1}


@pytest.fixture
def deployment():
    with Cluster("callers", "servers") as cluster, ExitStack() as stack:
        yield Deployment(cluster, stack)


@pytest.mark.release_only
def test_a_rolling_restart(deployment):
    with deployment.traffic() as go_on:
        for server in deployment.servers:
            server.signal(signal.SIGTERM)
            server.code()
            deployment.start().line("got GET")
            go_on()


def test_a_rolling_restart_with_drain_loses_no_post():
    """Each server returns at its old port. No adapter would repeat a POST that has been sent."""
    with Agent() as agent, ExitStack() as stack:
        calls = [stack.enter_context(it()) for it in CALLERS.values()]

        def start(port):
            run = [sys.executable, "-m", "discoagent.cli", "run", "api", "--port", port]
            flags = ["--address", "127.0.0.1", "--verify", "--drain", "1s"]
            server = stack.enter_context(
                Running(
                    [*run, *flags, "--", sys.executable, "-c", SERVER, port],
                    {"DISCO_SOCKET": agent.socket},
                )
            )
            stack.callback(server.code)
            stack.callback(server.signal, signal.SIGTERM)
            return server

        def answers():
            return [call("POST", API).headers["Port"] for call in calls]

        servers = {port: start(port) for port in (str(free_port()), str(free_port()))}
        stack.enter_context(Disco()).wait("api", 2, timeout=30)
        for port, server in servers.items():
            server.signal(signal.SIGTERM)
            wait_until(lambda it=server: answers() and it.process.poll() is not None)
            start(port)
            wait_until(lambda it=port: it in answers())


def test_servers_that_are_killed_within_a_request(deployment):
    with deployment.traffic() as go_on:
        for name, method in itertools.product(CALLERS, ("GET", "POST")):
            with CALLERS[name](deployment.socket) as call:
                url = f"{API}/?die-{name}-{method}"
                if method == "GET":
                    assert call(method, url).status_code == 204
                else:
                    with pytest.raises(NO_ANSWER):
                        call(method, url)
            go_on()
            if method == "POST":  # two of three are dead
                for server in [deployment.start(), deployment.start()]:
                    server.line("got GET")


@pytest.mark.release_only
def test_restarts_of_either_agent(deployment):
    with deployment.traffic() as go_on:
        for node, number in itertools.product(
            ("callers", "servers"), (signal.SIGTERM, signal.SIGKILL)
        ):
            deployment.cluster[node].stop(number)
            go_on()
            deployment.cluster.start(node)
            go_on()
