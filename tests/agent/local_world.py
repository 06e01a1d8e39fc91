"""A replica with its instances, lifetimes and watches on a real loop, without sockets."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

import msgpack
import pytest

from discoagent.agent.driver import Driver
from discoagent.agent.events.event_log import EventLog
from discoagent.agent.events.log_store import LogStore
from discoagent.agent.events.resume import Resumer
from discoagent.agent.events.watches import Watches
from discoagent.agent.host import credentials
from discoagent.agent.host.access import Privileges
from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.host.threads import Workers
from discoagent.agent.host.user_names import UserNames
from discoagent.agent.local_api.operations import parse_call
from discoagent.agent.local_api.queries import Queries
from discoagent.agent.registry.local_registry import LocalRegistry
from discoagent.api import protocol
from discoagent.config.policy import Policy
from discoagent.core.effects import EntryEvent
from discoagent.core.entry import MemberRecord
from discoagent.core.replica import Replica
from discoagent.core.timing import Timing
from discoagent.errors import DiscoError
from discoagent.model.instance import Event as UserEvent
from discoagent.model.instance import Instance, ServiceEvent
from discoagent.model.presence import Tracked
from discoagent.store.rows import Identity, StoredIncarnation
from discoagent.store.store import Store
from tests.agent.virtual_clock import VirtualClock
from tests.waiting import DEADLINE

ME = ClientCredentials(os.getuid(), os.getgid(), os.getpid(), in_container=False)
FOR_ANOTHER = {"via": "http/7"}  # so a maintenance that the holder of a lease sets is not its own
STRANGER = ClientCredentials(4_001, 4_001, 0, in_container=True)
ROOT = ClientCredentials(0, 0, 0, in_container=True)
EXECUTABLE = os.path.realpath(sys.executable)


class World:
    """One agent's local half. `events` are those of the replica, `sent` the frames of watches."""

    def __init__(
        self,
        *,
        services_dir: str | None = None,
        incarnation: int = 5_000,
        endpoint: str = "10.0.0.5:7800",
        settled: bool = True,
    ) -> None:
        """`settled`: no entry of a former incarnation remains."""
        loop = asyncio.get_running_loop()
        self.wall_ms = 1_790_000_000_000
        self.events: list[EntryEvent] = []
        self.sent: list[tuple[bytes, Any]] = []
        self.changed = asyncio.Event()
        self.replica = Replica(
            node="a",
            incarnation=incarnation,
            cluster="test",
            record=MemberRecord(endpoint, "1", settled=settled),
            timing=Timing(),
            now=0.0,
        )
        self.driver = Driver(self.replica, VirtualClock(loop.time, self.tick_ms))
        self.driver.publish_to(self._publish)
        self.queries = Queries(self.driver)
        self.event_log = EventLog(self.replica, self.tick_ms)
        self.store = Store(None, Identity("a", "test"), wall_ms=self.tick_ms)
        self.log_store = LogStore(
            life=StoredIncarnation(incarnation, self.wall_ms),
            event_log=self.event_log,
            store=self.store,
            former=(),
            shown=self.replica.everything,
            write_ahead=lambda: None,
            wall_ms=self.tick_ms,
            loop=loop,
        )
        self.log_store.begin()
        self.watches = Watches(
            loop=loop,
            send=self._send,
            stream=self._stream,
            shown=self.queries.shown,
            event_log=self.event_log,
            resumer=Resumer(
                self.replica, self.event_log, self.log_store, self.queries.shown, self.tick_ms
            ),
            wall_ms=self.tick_ms,
        )
        self.privileges = Privileges(os.getuid(), Policy(), UserNames(Workers(loop)))
        self.registry = LocalRegistry(
            loop=loop,
            driver=self.driver,
            queries=self.queries,
            uid=os.getuid(),
            privileges=self.privileges,
            boot=credentials.boot_id(),
            socket="",
            services_dir=services_dir,
            reload=lambda **_: None,
        )
        self.lifetimes = self.registry.lifetimes
        self.instances = self.registry.instances
        self.tracked = self.registry.tracked

    def tick_ms(self) -> int:
        """Return a wall clock that never gives a time twice."""
        self.wall_ms += 1
        return self.wall_ms

    def _publish(self, events: list[EntryEvent]) -> None:
        """Publish events, as the agent does."""
        for logged in self.event_log.follow(events):
            self.events.append(logged.event)
            self.watches.publish(logged)
            self.changed.set()
        self.replica.check()

    def _stream(
        self, name: bytes, frames: protocol.Frames, *, light: bool = False
    ) -> Callable[[], None] | None:
        """Send a long answer from the next turn on, as the local socket does."""

        def go_on() -> None:
            try:
                while frame := next(frames):
                    self._send(name, frame)
                if frame is not None:
                    resume()
            except StopIteration as end:
                for frame in end.value or ():
                    self._send(name, frame)

        loop = asyncio.get_running_loop()

        def resume() -> None:
            loop.call_soon(go_on)

        resume()
        return resume

    def _send(self, name: bytes, frame: bytes) -> bool:
        self.sent.append((name, msgpack.unpackb(frame)))
        return True

    def ask(self, operation: str, asker: ClientCredentials = ME, /, **arguments: Any) -> Any:
        """Do a changing operation as the door does; return its instance or meta."""
        call = parse_call(operation, arguments)
        tracks = operation in ("track", "retrack", "untrack")
        done = getattr(self.tracked if tracks else self.instances, operation)(call, asker)
        row = done[0] if operation in ("register", "track") else done
        return Tracked.from_row(row) if tracks else Instance.from_row(row)

    def story(self) -> list[tuple[str, str]]:
        """Return (kind, cause) of each event so far."""
        return [(str(event.kind), event.cause.word) for event in self.events]

    async def event(self, number: int) -> EntryEvent:
        """Wait for the replica's event of that number, counted from 1."""
        async with asyncio.timeout(DEADLINE):
            while len(self.events) < number:
                self.changed.clear()
                await self.changed.wait()
        return self.events[number - 1]

    def rows(self, name: bytes = b"w") -> list[Any]:
        """Return all events that were sent to this connection's watches, as they came."""
        return [
            row for to, (_, status, body) in self.sent if to == name and status == 2 for row in body
        ]

    def told(self, name: bytes = b"w") -> list[UserEvent]:
        """Return all events that were sent to this connection's watches of services."""
        return list(map(ServiceEvent.from_row, self.rows(name)))

    def close(self) -> None:
        """Stop watching processes and leases."""
        self.log_store.close()
        self.watches.close()
        self.registry.close()
        self.store.close()


def in_world[T](story: Callable[[World], Coroutine[Any, Any, T]], **options: Any) -> T:
    """Run a story in a new world."""

    async def run() -> T:
        world = World(**options)
        try:
            return await story(world)
        finally:
            world.close()

    return asyncio.run(run())


async def turn() -> None:
    """Let everything that is due in this turn of the loop happen."""
    loop = asyncio.get_running_loop()
    for _ in range(2):
        passed: asyncio.Future[None] = loop.create_future()
        loop.call_soon(passed.set_result, None)
        await passed


@contextmanager
def a_process(*command: str) -> Iterator[subprocess.Popen[bytes]]:
    """A process that runs until it is killed."""
    with subprocess.Popen(command or ("cat",), stdin=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def end(process: subprocess.Popen[bytes]) -> None:
    """Kill a process, and return when the kernel reports its end."""
    process.kill()
    os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)


def refusal(
    world: World, operation: str, asker: ClientCredentials = ME, /, **arguments: Any
) -> DiscoError:
    """Ask for what must be refused, and see that nothing happened."""
    before, held = list(world.events), list(world.replica.own)
    with pytest.raises(DiscoError) as caught:
        world.ask(operation, asker, **arguments)

    assert world.events == before
    assert list(world.replica.own) == held
    return caught.value
