"""The broadcasts of a topic: one listener for all sockets of a server.

Each message is encoded once. A server that cannot keep up reads its listener more slowly, so the
messages wait in the agent, which bounds them and sends `missed`.
"""

import asyncio
from typing import Protocol

from discoagent.aio import AsyncDisco
from discoagent.channels import frames
from discoagent.channels.outbox import MESSAGES_PER_PASS, Kind, Unsent
from discoagent.channels.shared import Failing, SharedStream, opened
from discoagent.model.message import Message

MESSAGE_COST_BYTES = 1_024  # a larger message counts as several


class Receiver(Failing, Protocol):
    """A channel that gets the messages of its topic."""

    def deliver(self, message: Unsent) -> None:
        """Send a message, or `missed`."""


class Pace:
    """Lets all relays of a server together deliver only a slice in each pass of the event loop.

    The sockets send that slice in the next pass. So neither a crowd nor a flood stalls the loop,
    and only a socket that does not read has many unsent messages.
    """

    def __init__(self) -> None:
        self._spent = 0
        self._queue = asyncio.Lock()  # first come, first served: a flood cannot starve other topics

    def spend(self, cost: int) -> bool:
        """Count some work; return whether the caller must `pause` before it goes on."""
        self._spent += cost
        return self._spent >= MESSAGES_PER_PASS // 2  # sockets must be able to catch up

    async def pause(self) -> None:
        """Wait for the next slice."""
        async with self._queue:
            await asyncio.sleep(0)
            self._spent = 0


class Relay(SharedStream[Receiver]):
    """The listener of a topic. `run` passes its messages to `subscribers`."""

    noun = "listener"

    def __init__(self, disco: AsyncDisco, name: str, pace: Pace) -> None:
        super().__init__(name)
        self._disco = disco
        self._pace = pace
        self._is_away = False

    async def _follow(self) -> None:
        listener = await opened(lambda: self._disco.listen(self.name, on_link=self._take_link))
        async with listener:
            if not self._is_away:  # with `require=False`, it begins without the agent
                self._current.set()
            async for message in listener:
                await self._deliver(self._encoded(message))

    def _take_link(self, up: bool) -> None:  # noqa: FBT001 - a callback
        self._is_away = not up
        if up:
            self._current.set()
        else:
            self._current.clear()

    def _encoded(self, message: Message) -> Unsent:
        if message.event is None:
            return missed(self.name)
        frame = frames.push(None, self.name, message.event, frames.dump(message.payload))
        return Unsent(frame, Kind.MESSAGE)

    async def _deliver(self, message: Unsent) -> None:
        pace, cost = self._pace, 1 + len(message.frame) // MESSAGE_COST_BYTES
        if pace.spend(cost):  # for reading and encoding it
            await pace.pause()
        for receiver in list(self.subscribers):
            if receiver in self.subscribers:  # it may have left during a pause
                receiver.deliver(message)
            if pace.spend(cost):
                await pace.pause()


def missed(topic: str) -> Unsent:
    """Return the frame that tells a channel of a gap. Its cause is not for browsers."""
    return Unsent(frames.push(None, topic, "missed", "{}"), Kind.MISSED)
