"""Whole agents in the test's process, on virtual time, so that a seed replays exactly.

Each is a real `Supervisor` with its local socket and its state directory. Only the network, the
clocks and the servers that `http` checks ask are replaced. Nothing runs between a test's calls.
"""

import asyncio
import contextlib
import itertools
import random
import shutil
import socket
from dataclasses import replace
from types import SimpleNamespace

import msgpack

from discoagent.agent import supervisor
from discoagent.agent.events import resume
from discoagent.agent.health.checker import Checker
from discoagent.agent.health.http_check import HttpChecks
from discoagent.agent.health.state import CheckOutcome
from discoagent.agent.local_api import connections
from discoagent.api import zmtp
from discoagent.client.session import error_of
from discoagent.config.config import Config
from discoagent.core.entry import new_incarnation
from discoagent.store.directory import LASTING_NAME
from tests.agent.harness import scratch_directory
from tests.agent.virtual.disks import Disks
from tests.agent.virtual.network import Network
from tests.agent.virtual_clock import VirtualClock
from tests.loop_time import VirtualLoop

WALL_MS = 1_790_000_000_000
STEP = 0.25  # seconds between two polls
PATIENCE = 120.0  # virtual seconds
DONE, FAILED = 0, 1


class _Loop(VirtualLoop):
    def run_in_executor(self, _executor, work, *arguments):
        async def run():
            return work(*arguments)

        return self.create_task(run())


class Hosts:
    """The world of some agents. `http_state` is the outcome of all `http` checks."""

    def __init__(self, monkeypatch, directory):
        self.directory = directory
        self.loop = _Loop()
        self.network = Network(monkeypatch)
        self.disks = Disks(monkeypatch, self.loop)
        self.agents = {}
        self.http_state = "passing"
        self._rng = random.Random(0)
        monkeypatch.setattr(supervisor, "_prepare_process", lambda: None)
        monkeypatch.setattr(supervisor, "new_incarnation", self._new_incarnation)
        monkeypatch.setattr(resume, "monotonic", self.loop.time)
        monkeypatch.setattr(connections, "time", SimpleNamespace(monotonic=self.loop.time))
        monkeypatch.setitem(Checker.__init__.__kwdefaults__, "rng", lambda: 0.5)
        monkeypatch.setattr(HttpChecks, "ask", self._answer_check)

    def _new_incarnation(self, taken, wall_us, _random):
        return new_incarnation(taken, wall_us, self._rng.getrandbits(32))

    def _answer_check(self, _check, _url, _barred, _names, done):
        return self.loop.call_soon(done, CheckOutcome(self.http_state, "output", "reason")).cancel

    @property
    def now(self):
        return self.loop.time()

    def add(self, node):
        """Return a new agent, which has no seeds and does not run yet."""
        agent = self.agents[node] = Agent(self, node, f"127.0.0.1:{7800 + 2 * len(self.agents)}")
        return agent

    def running(self):
        return [it for it in self.agents.values() if it.is_running]

    def wait(self, seconds=0.0):
        """Run all agents for so long, and until they are idle. Raise the error of any."""
        self.loop.run_for(seconds)
        for agent in self.agents.values():
            if agent.task is not None and agent.task.done():
                agent.task.result()

    def wait_until(self, is_true, seconds=PATIENCE):
        give_up_at = self.now + seconds
        while not is_true():
            assert self.now < give_up_at, f"waited in vain for {is_true}"
            self.wait(STEP)

    def close(self):
        for agent in self.running():
            agent.kill()
        self.loop.close()


@contextlib.contextmanager
def virtual_hosts(monkeypatch):
    with scratch_directory() as directory, contextlib.closing(Hosts(monkeypatch, directory)) as it:
        yield it


class Agent:
    """One host's agent over all its runs. `set_back_ms` is the error of the host's wall clock.

    `settings` are further fields of `Config`, for the next start or reload.
    """

    def __init__(self, hosts, node, endpoint):
        self._hosts = hosts
        self.node, self.endpoint = node, endpoint
        self.state_dir = hosts.directory / node
        self.socket = str(hosts.directory / f"{node}.sock")
        self.set_back_ms = 0
        self.settings = {}
        self.services_dir = hosts.directory / f"{node}.services"
        self.services_dir.mkdir()
        self.started_at = None
        self.task = None

    def wall_ms(self):
        return WALL_MS + round(self._hosts.now * 1000) - self.set_back_ms

    @property
    def is_running(self):
        return self.task is not None and not self.task.done()

    @property
    def incarnation(self):
        return self._supervisor._incarnation

    def _config(self):
        return Config(
            self.node,
            bind=self.endpoint,
            socket=self.socket,
            state_dir=str(self.state_dir),
            services_dir=str(self.services_dir),
            **self.settings,
        )

    def launch(self):
        """Begin its start, without running the event loop."""
        loop, self.started_at = self._hosts.loop, self._hosts.now
        self._supervisor = supervisor.Supervisor(
            self._config(), clock=VirtualClock(loop.time, self.wall_ms), load=self._config
        )
        self.task = loop.create_task(self._supervisor.run())

    def start(self, inspect=lambda _: None):
        """Start it. Return what `inspect` finds in the agent before any timer or peer acts."""
        self.launch()

        async def when_started():
            while self.incarnation is None and self.is_running:
                await asyncio.sleep(0)
            return inspect(self)

        found = self._hosts.loop.create_task(when_started())
        self._hosts.wait()
        return found.result()

    def stop(self, *, leave=False):
        self._hosts.loop.call_soon(lambda: self._supervisor.request_stop(leave=leave))
        self._hosts.wait()
        assert not self.is_running

    def terminate(self, monkeypatch, *, is_shutdown, **settings):
        """Send it SIGTERM, as systemd does."""
        it = self._supervisor
        it.config = replace(it.config, **settings)
        with monkeypatch.context() as patch:
            patch.setattr(type(it._manager), "listens", True)
            asking = SimpleNamespace(run=lambda _: asyncio.sleep(0, is_shutdown))
            patch.setattr(supervisor, "StallGuard", lambda _: asking)  # its thread has real time
            self._hosts.loop.call_soon(it.terminate)
            self._hosts.wait_until(lambda: not self.is_running)

    def kill(self):
        """End it, and undo all that it writes while it ends."""
        files = shutil.copytree(self.state_dir, self.state_dir.with_suffix(".killed"))
        self._hosts.network.unplug(self.endpoint)
        task, self.task = self.task, None
        task.cancel()
        self._hosts.wait()
        assert task.cancelled()
        shutil.rmtree(self.state_dir)
        files.rename(self.state_dir)

    def unsynced_files(self):
        """Return the database and the ledger, as the kernel might have written them by now."""
        files = (it for it in self.state_dir.glob("agent.*") if it.name != LASTING_NAME)
        return {it.name: it.read_bytes() for it in files}

    def cut_power(self, files):
        """Kill it, and go back to these `unsynced_files`."""
        self.kill()
        for name in self.unsynced_files():
            (self.state_dir / name).unlink()
        for name, data in files.items():
            (self.state_dir / name).write_bytes(data)
            (self.state_dir / name).chmod(0o600)

    def ask(self, operation, /, **arguments):
        """Return the result of a request, or raise its error."""
        *_, result = self._answers(operation, arguments)
        return result

    def rows(self, operation, /, **arguments):
        """Return the rows of all pages of an answer."""
        *pages, _ = self._answers(operation, arguments)
        return list(itertools.chain(*pages))

    def watch(self, **arguments):
        """Return the events of a watch of everything, at least until it is synced."""
        events = []

        def is_synced():
            for _, page in connection.receive():
                events.extend(page)
            return any(it[0] == "synced" for it in events)

        with contextlib.closing(_Connection(self.socket)) as connection:
            connection.send("watch", {"services": [], "topics": [], **arguments})
            self._hosts.wait()
            self._hosts.wait_until(is_synced)
        return events

    def _answers(self, operation, arguments):
        answers = []

        def is_done():
            answers.extend(connection.receive())
            return any(status == DONE for status, _ in answers)

        with contextlib.closing(_Connection(self.socket)) as connection:
            connection.send(operation, arguments)
            self._hosts.wait()
            self._hosts.wait_until(is_done)
        return [body for _, body in answers]


class _Connection:
    """A connection for one request, which never blocks."""

    def __init__(self, path):
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.connect(path)
        self._reader = zmtp.MessageReader(2**24)
        self.close = self._socket.close

    def send(self, operation, arguments):
        request = zmtp.framed(msgpack.packb([1, 1, operation, arguments]))
        self._socket.sendall(zmtp.CLIENT_OPENING + request)

    def receive(self):
        """Yield status and body of the answers that have arrived."""
        with contextlib.suppress(BlockingIOError):
            data = self._socket.recv(2**20, socket.MSG_DONTWAIT)
            if not data:
                raise ConnectionResetError("the agent has closed the connection")
            self._reader.feed(data)
        while (frame := self._reader.next()) is not None:
            _, status, body = msgpack.unpackb(frame)
            if status == FAILED:
                raise error_of(body)
            yield status, body
