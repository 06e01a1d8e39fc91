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

TURNS_MAX = 128  # at a time
TURN_SECONDS_MAX = 2.0  # then a request goes on, but no longer keeps another one waiting
STARTS_PER_PASS = 16


class Turn(NamedTuple):
    """The place of a request in the queue. `begun` is done when it need not wait any longer."""

    socket: Hashable
    topic: str
    begun: asyncio.Future[None]


class Turns:
    """The requests of all sockets that wait for their turn, or have it."""

    def __init__(self) -> None:
        self._by_socket: dict[Hashable, dict[Turn, None]] = {}  # those that wait, oldest first
        self._by_topic: dict[str, dict[Turn, None]] = {}
        self._chosen = deque[Turn]()
        self._running: dict[Turn, float] = {}  # with the end of each turn, the earliest first
        self._soon: asyncio.Handle | None = None
        self._later: asyncio.TimerHandle | None = None

    def ask(self, socket: Hashable, topic: str) -> Turn:
        """Queue a request. The caller awaits `begun`, and must call `end` in any case."""
        turn = Turn(socket, topic, asyncio.get_running_loop().create_future())
        self._by_socket.setdefault(socket, {})[turn] = None
        self._by_topic.setdefault(topic, {})[turn] = None
        self._wake()
        return turn

    def end(self, turn: Turn) -> None:
        """End a turn, or the wait for it."""
        if self._running.pop(turn, None) is None:
            self._stop_waiting(turn)
        self._wake()

    def _stop_waiting(self, turn: Turn) -> None:
        _remove(self._by_socket, turn.socket, turn)
        _remove(self._by_topic, turn.topic, turn)
        if not turn.begun.done():
            turn.begun.set_result(None)

    def _wake(self) -> None:
        if self._by_socket and self._soon is None:
            self._soon = asyncio.get_running_loop().call_soon(self._begin_some)

    def _begin_some(self) -> None:
        loop = asyncio.get_running_loop()
        now, self._soon = loop.time(), None
        if self._later is not None:
            self._later.cancel()
        for turn in [it for it, end in self._running.items() if end <= now]:
            del self._running[turn]
        for _ in range(min(STARTS_PER_PASS, TURNS_MAX - len(self._running))):
            if (chosen := self._next()) is None:
                return
            self._stop_waiting(chosen)
            self._running[chosen] = now + TURN_SECONDS_MAX
        if len(self._running) < TURNS_MAX:
            self._wake()
        else:
            self._later = loop.call_at(min(self._running.values()), self._wake)

    def _next(self) -> Turn | None:
        while self._chosen:
            if not (turn := self._chosen.popleft()).begun.done():
                return turn
        if not self._by_socket:
            return None
        turn = next(iter(any_of(list(self._by_socket.values()))))
        others = (it for it in reversed(self._by_topic[turn.topic]) if it is not turn)
        self._chosen.extend(islice(others, TURNS_MAX))
        return turn


def _remove[K](groups: dict[K, dict[Turn, None]], key: K, turn: Turn) -> None:
    if (group := groups.get(key)) is not None:
        group.pop(turn, None)
        if not group:
            del groups[key]
