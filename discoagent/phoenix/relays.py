"""The broadcasts of a topic: one listener for all sockets of a server.

Each message is encoded once. A server that cannot keep up reads its listener more slowly, so the
messages wait in the agent, which bounds them and sends `missed`.

A listener stays when a reload narrows the agent's policy. So a channel that finds one in place
needs a `Permission` of its own.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from itertools import chain
from typing import Protocol

from discoagent.aio import AsyncDisco, AsyncListener
from discoagent.client._async.batches import ready_events
from discoagent.client._async.multiplexing import Multiplexer
from discoagent.client._async.subscriptions import ListenSubscription
from discoagent.errors import AgentUnavailable, DiscoError, Refused
from discoagent.model.message import Message
from discoagent.phoenix import frames
from discoagent.phoenix.outbox import Kind, Unsent
from discoagent.phoenix.pace import Delivery, Pace
from discoagent.phoenix.shared import Failing, SharedStream, Source, opened

MESSAGE_COST_BYTES = 1_024  # a larger message counts as several
UNPACED_CHANNELS_MAX = 2  # of a topic whose `missed` is delivered at once
PERMISSION_SECONDS = 1.0  # for which joins wait for a `Permission`


class Receiver(Failing, Protocol):
    """A channel that gets the messages of its topic."""

    def deliver(self, message: Unsent) -> None:
        """Send a message, or `missed`."""


class Permission:
    """Asks the agent whether this process may still begin to listen to a topic.

    `refusal` is the agent's error if it may not; that is known once `asking` is done.
    """

    def __init__(self, disco: AsyncDisco, topic: str) -> None:
        self.refusal: Refused | None = None
        self.asking = asyncio.create_task(self._ask(disco, topic))
        self._waits_until = asyncio.get_running_loop().time() + PERMISSION_SECONDS

    async def wait(self) -> None:
        """Wait for the answer, but only briefly: a stalled agent must not keep all joins out."""
        seconds = self._waits_until - asyncio.get_running_loop().time()
        if seconds > 0 and not self.asking.done():
            await asyncio.wait([self.asking], timeout=seconds)

    async def _ask(self, disco: AsyncDisco, topic: str) -> None:
        try:
            await opened(lambda: _listen_briefly(disco, topic))
        except Refused as error:
            self.refusal = error
        except DiscoError:
            pass  # such as the limit of listeners, which the agent checks after the policy


async def _listen_briefly(disco: AsyncDisco, topic: str) -> None:
    """Begin a listener, and end it. Raises the agent's error, AgentUnavailable, TimeoutExpired."""
    links: list[bool] = []
    async with disco.listen(topic, on_link=links.append):
        if links:  # with `require=False`, it begins without the agent
            raise AgentUnavailable("the agent has not answered")


class Relay(SharedStream[Receiver, AsyncListener]):
    """The listener of a topic, whose messages go to `subscribers`."""

    noun = "listener"

    def __init__(
        self, source: Source, name: str, pace: Pace, before_message: Callable[[str], None]
    ) -> None:
        """`before_message` is called with the topic's name before each message is delivered."""
        super().__init__(source, name)
        self._pace = pace
        self._before_message = before_message
        self._is_away = False
        self._permission: Permission | None = None

    def permission(self) -> Permission | None:
        """Return the permission for a further channel; joins that arrive together share one.

        None: the listener is not in place, so the agent's answer to it decides.
        """
        if not self._is_current:
            return None
        if self._permission is None or self._permission.asking.done():
            self._permission = Permission(self._source.multiplexer.disco, self.name)
        return self._permission

    def close(self) -> None:
        """Stop listening."""
        super().close()
        if self._permission is not None:
            self._permission.asking.cancel()

    def take_link(self, up: bool) -> None:  # noqa: FBT001 - a callback
        """Process that the agent has gone away, or that the listener is in place."""
        self._is_away = not up
        self._set_current(is_current=up)

    def read(self, messages: Iterator[Message]) -> None:
        """Deliver the unread messages of the subscription."""
        self._start(lambda: self._deliver(messages))

    def _subscribe(self, multiplexer: Multiplexer) -> ListenSubscription:
        return ListenSubscription(multiplexer, self)

    async def _follow(self, listener: AsyncListener) -> None:
        async with await opened(lambda: listener):
            self._set_current(is_current=not self._is_away)  # it may have begun without the agent
            async for message in listener:  # with the rest of its batch, or each would need a turn
                await self._deliver(chain([message], ready_events(listener)))

    def _encoded(self, message: Message) -> Unsent:
        if message.event is None:
            return missed(self.name)
        frame = frames.push(None, self.name, message.event, frames.dump(message.payload))
        return Unsent(frame, Kind.MESSAGE)

    def _deliver(self, messages: Iterable[Message]) -> Awaitable[None]:
        return self._pace.run(self._delivery(messages))

    def _delivery(self, messages: Iterable[Message]) -> Delivery:
        spend = self._pace.spend
        for message in map(self._encoded, messages):
            cost = 1 + frames.byte_length(message.frame) // MESSAGE_COST_BYTES
            # A crash gives `missed` to all private topics, and each would wait with a task.
            # It cannot fill an outbox, which holds only one for each channel.
            is_paced = message.kind is Kind.MESSAGE or len(self.subscribers) > UNPACED_CHANNELS_MAX
            if is_paced and spend(cost):  # for reading and encoding it
                yield
            self._before_message(self.name)
            for receiver in list(self.subscribers):
                if receiver in self.subscribers:  # it may have left during a pause
                    receiver.deliver(message)
                if is_paced and spend(cost):
                    yield


def missed(topic: str) -> Unsent:
    """Return the frame that tells a channel of a gap. Its cause is not for browsers."""
    return Unsent(frames.push(None, topic, "missed", "{}"), Kind.MISSED)
