"""A stream of the agent that all channels of a topic share: its watch, or its listener."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Generic, Protocol, TypeVar

from discoagent.errors import AgentUnavailable, DiscoError, TimeoutExpired
from discoagent.phoenix.faults import Faults

RETRY_SECONDS = 0.25  # between two attempts to reach an agent that is away
CLOSED = "closed"  # the kind of error of a client that was closed


class Failing(Protocol):
    """A channel that depends on a stream."""

    def fail(self) -> None:
        """End the channel, because the stream has ended."""


S = TypeVar("S", bound=Failing)
T = TypeVar("T")


class SharedStream(ABC, Generic[S]):
    """`run` follows the topic `name`, and passes what it reads to `subscribers`.

    `error`: the reason why the stream has ended, or None.
    """

    noun: str

    def __init__(self, name: str) -> None:
        self.name = name
        self.subscribers: set[S] = set()
        self.error: DiscoError | None = None
        self._current = asyncio.Event()

    async def current(self) -> None:
        """Wait until the stream is in place and the agent is there. Raises the stream's error."""
        await self._current.wait()
        self.check()

    def check(self) -> None:
        """Raise the reason why the stream has ended, if it has."""
        if self.error is not None:
            raise self.error

    async def run(self, faults: Faults) -> None:
        """Follow the topic until this is cancelled, or the agent refuses the stream."""
        try:
            await self._follow()
            self.error = DiscoError("the client of the agent was closed", kind=CLOSED)
        except DiscoError as error:
            self.error = error
            if self.subscribers and error.kind != CLOSED:  # a join that waits reports it itself
                faults.stream_ended(self.noun, self.name, error)
        except Exception as error:  # noqa: BLE001 - or its channels would silently get nothing
            self.error = DiscoError("internal error")
            faults.bug(self.noun, self.name, error)
        self._current.set()
        for subscriber in list(self.subscribers):
            subscriber.fail()

    @abstractmethod
    async def _follow(self) -> None:
        """Read the stream until its client is closed, and keep `_current` up to date."""


async def opened(begin: Callable[[], Awaitable[T]]) -> T:
    """Begin a stream; this waits while the agent is away."""
    while True:
        try:
            return await begin()
        except (AgentUnavailable, TimeoutExpired):
            await asyncio.sleep(RETRY_SECONDS)
