"""Gives requests and the changes of services to the sessions, and sends their responses."""

import asyncio
import time
from collections import OrderedDict
from itertools import count

from discoagent.doors.follower import Follower
from discoagent.doors.xds import limits, messages, reports
from discoagent.doors.xds.catalog import Catalog
from discoagent.doors.xds.name_reports import NameReports
from discoagent.doors.xds.retention import Retention
from discoagent.doors.xds.session import Session
from discoagent.doors.xds.transport import Clients, Stream

GATHER_SECONDS = 0.05  # after a change, for which further ones are collected
SLICE_SECONDS = 0.01  # of sending, before other tasks may run
RETRY_SECONDS = 0.05  # while nothing may be sent
REVIEW_SECONDS = 1.0  # between two looks at what has ended without an event
RENEW_REVIEWS = 15  # between two reports of a trouble that lasts


class Dispatcher:
    """The sessions of all streams. It is the `Handler` of the transport."""

    def __init__(self, follower: Follower, clients: Clients, *, eject: bool) -> None:
        self._follower, self._clients, self._eject = follower, clients, eject
        self._instances = Retention(follower)
        self._catalog = Catalog(self._instances)
        self._name_reports = NameReports(self._catalog)
        self._sessions: dict[Stream, Session] = {}
        self._resumed: set[Stream] = set()  # those that came with resources of an earlier stream
        self._due: OrderedDict[Stream, None] = OrderedDict()
        self._has_due = asyncio.Event()
        self._names_bytes = 0

    def receive(self, stream: Stream, message: bytes) -> None:
        """Apply a request. Raises StreamError."""
        request = messages.read_request(message)
        if stream not in self._sessions:
            self._sessions[stream] = Session(
                self._catalog, self._follower.lookups, eject=self._eject
            )
        session = self._sessions[stream]
        if request.version and not self._instances.is_complete:
            self._resumed.add(stream)
        before = session.names_bytes
        session.receive(request, limits.ALL_NAMES_BYTES_MAX - self._names_bytes)
        self._names_bytes += session.names_bytes - before
        if request.error is not None:
            reports.refused_response(stream.host, request.type_url, request.error)
        self.wake(stream)

    def wake(self, stream: Stream) -> None:
        """Give a stream a slice to send what is due."""
        self._due[stream] = None
        self._has_due.set()

    def forget(self, stream: Stream) -> None:
        """Drop the session of a stream that has ended."""
        self._due.pop(stream, None)
        self._resumed.discard(stream)
        if (session := self._sessions.pop(stream, None)) is not None:
            self._names_bytes -= session.names_bytes
            session.followed.clear()

    def plain_answer(self) -> bytes:
        """Return the answer to a request in HTTP/1, by which `doctor` recognises the door."""
        status = "200 OK" if self._follower.current else "503 Service Unavailable"
        stale_ms = self._follower.stale_ms
        lines = [
            f"HTTP/1.1 {status}",
            "Server: discoagent-xds",
            *([f"X-Disco-Stale-Ms: {stale_ms}"] if stale_ms else []),
            "Content-Type: text/plain",
            "Connection: close",
            "",
            *([] if self._follower.current else ["The door has no current data from the agent."]),
            "This is discoagent-xds, which speaks gRPC. See `discoctl manual grpc`.\n",
        ]
        return "\r\n".join(lines).encode()

    async def run(self) -> None:
        """Work until this is cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for work in (self._instances.run, self._follow, self._send, self._review):
                tasks.create_task(work())

    async def _follow(self) -> None:
        while True:
            await self._instances.wait_for_changes()
            self._apply_changes()
            await asyncio.sleep(GATHER_SECONDS)

    def _apply_changes(self) -> None:
        changed = self._catalog.update()
        for stream, session in self._sessions.items():
            if session.mark(changed):
                self.wake(stream)

    async def _send(self) -> None:
        while True:
            await self._wait_until_current()
            while self._follower.current:
                await self._send_for_a_turn()
                await self._has_due.wait()

    async def _wait_until_current(self) -> None:
        """Clients keep their lists meanwhile, whereas an empty answer would erase them."""
        while not self._follower.current:  # noqa: ASYNC110 - the follower has no event for it
            await asyncio.sleep(RETRY_SECONDS)
        self._apply_changes()  # or Envoy could get only a part of the clusters

    async def _send_for_a_turn(self) -> None:
        end = time.monotonic() + SLICE_SECONDS
        while self._due and time.monotonic() < end:
            if not self._clients.make_room():
                await asyncio.sleep(RETRY_SECONDS)
                return
            stream, _ = self._due.popitem(last=False)
            session = self._sessions[stream]
            # The transport wakes a stream again when its response has been written.
            if not stream.unsent:
                if (response := session.next_response(end)) is not None:
                    stream.send(response)
                if session.is_unfinished:
                    self.wake(stream)
            self._name_reports.report(session.unreported)
            session.unreported.clear()
        if not self._due:
            self._has_due.clear()
        await asyncio.sleep(0)

    async def _review(self) -> None:
        for number in count(1):
            await asyncio.sleep(REVIEW_SECONDS)
            while self._resumed and self._instances.is_complete:
                stream = self._resumed.pop()
                self._sessions[stream].end_inheritance()
                self.wake(stream)
            reports.withheld(
                {name for it in self._resumed for name in self._sessions[it].inherited}
            )
            self._name_reports.end_mended()
            if number % RENEW_REVIEWS == 0:
                sessions = self._sessions.values()
                self._name_reports.report({name for it in sessions for name in it.troubled})
