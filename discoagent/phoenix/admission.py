"""The order in which a server works on the requests of a crowd, as after its restart.

If all joins began at once, they would all run out of time together. So only some run at a time,
and only a few begin in each pass of the event loop, which must also read heartbeats and leaves.

The next socket is chosen at random. In the order of arrival, an overloaded server would always
work on the joins whose clients are about to give up. Other requests for the same topic begin
along with the chosen one, so that they share their diffs.
"""

import asyncio
from collections import deque
from collections.abc import Hashable
from itertools import islice
from typing import NamedTuple

from discoagent.client.choice import any_of

ADMITTED_MAX = 128  # at a time
ADMITTED_SECONDS_MAX = 2.0  # then a request goes on, but no longer keeps another one waiting
STARTS_PER_PASS = 16


class Ticket(NamedTuple):
    """The place of a request in the queue. `begun` is done when it need not wait any longer."""

    socket: Hashable
    topic: str
    begun: asyncio.Future[None]


class Admission:
    """The requests of all sockets that wait for admission, or have it."""

    def __init__(self) -> None:
        self._by_socket: dict[Hashable, dict[Ticket, None]] = {}  # those that wait, oldest first
        self._by_topic: dict[str, dict[Ticket, None]] = {}
        self._chosen = deque[Ticket]()
        self._running: dict[Ticket, float] = {}  # with the end of each, the earliest first
        self._soon: asyncio.Handle | None = None
        self._later: asyncio.TimerHandle | None = None

    def ask(self, socket: Hashable, topic: str) -> Ticket:
        """Queue a request. The caller awaits `begun`, and must call `end` in any case."""
        ticket = Ticket(socket, topic, asyncio.get_running_loop().create_future())
        self._by_socket.setdefault(socket, {})[ticket] = None
        self._by_topic.setdefault(topic, {})[ticket] = None
        self._wake()
        return ticket

    def end(self, ticket: Ticket) -> None:
        """End an admission, or the wait for it."""
        if self._running.pop(ticket, None) is None:
            self._stop_waiting(ticket)
        self._wake()

    def _stop_waiting(self, ticket: Ticket) -> None:
        _remove(self._by_socket, ticket.socket, ticket)
        _remove(self._by_topic, ticket.topic, ticket)
        if not ticket.begun.done():
            ticket.begun.set_result(None)

    def _wake(self) -> None:
        if self._by_socket and self._soon is None:
            self._soon = asyncio.get_running_loop().call_soon(self._begin_some)

    def _begin_some(self) -> None:
        loop = asyncio.get_running_loop()
        now, self._soon = loop.time(), None
        if self._later is not None:
            self._later.cancel()
        for ticket in [it for it, end in self._running.items() if end <= now]:
            del self._running[ticket]
        for _ in range(min(STARTS_PER_PASS, ADMITTED_MAX - len(self._running))):
            if (chosen := self._next()) is None:
                return
            self._stop_waiting(chosen)
            self._running[chosen] = now + ADMITTED_SECONDS_MAX
        if len(self._running) < ADMITTED_MAX:
            self._wake()
        else:
            self._later = loop.call_at(min(self._running.values()), self._wake)

    def _next(self) -> Ticket | None:
        while self._chosen:
            if not (ticket := self._chosen.popleft()).begun.done():
                return ticket
        if not self._by_socket:
            return None
        ticket = next(iter(any_of(list(self._by_socket.values()))))
        others = (it for it in reversed(self._by_topic[ticket.topic]) if it is not ticket)
        self._chosen.extend(islice(others, ADMITTED_MAX))
        return ticket


def _remove[K](groups: dict[K, dict[Ticket, None]], key: K, ticket: Ticket) -> None:
    if (group := groups.get(key)) is not None:
        group.pop(ticket, None)
        if not group:
            del groups[key]
