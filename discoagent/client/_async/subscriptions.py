"""A topic's watch or listener within a multiplexed stream, and its handover to an ordinary one."""

import time
from collections.abc import Callable, Iterator
from typing import Any, Protocol

from discoagent.api.protocol import Status
from discoagent.client import calls
from discoagent.client._async import watch as watches
from discoagent.client._async.connection import Stream
from discoagent.client._async.multiplexing import MultiplexedStream, Multiplexer, Subscription
from discoagent.client._async.watch import AsyncListener, AsyncPresenceWatch
from discoagent.client.session import Call, PackedBatch, Reply
from discoagent.client.watching.listening import ListenProgress
from discoagent.client.watching.view import WatchProgress
from discoagent.model.message import Message


class Reader[W](Protocol):
    """The user of a subscription to the topic `name`."""

    name: str

    def take_link(self, up: bool) -> None:  # noqa: FBT001 - also the `on_link` of a watch
        """Process that the topic is in place, or that the agent has gone away."""

    def follow(self, make: Callable[[], W]) -> None:
        """Call `make` in a new task, and read its result from now on."""


class MessageReader(Reader[AsyncListener], Protocol):
    """The user of a subscription to messages."""

    def read(self, messages: Iterator[Message]) -> None:
        """Exhaust the iterator in a new task. The agent sends further messages at that pace."""


class WatchSubscription(Subscription):
    """Watches a topic that has no metas. From its first event on it has an ordinary watch."""

    __slots__ = ("_opened", "_reader")

    def __init__(self, multiplexer: Multiplexer, reader: Reader[AsyncPresenceWatch]) -> None:
        super().__init__(multiplexer, reader.name)
        self._reader = reader
        self._opened: Stream | None = None  # until the watch has it

    def close(self) -> None:
        """End the subscription. The reader closes the watch that it has made."""
        super().close()
        if self._opened is not None:
            self._opened.close()

    def on_subscribed(self, *, missed: bool) -> None:
        """Report that the topic is empty."""
        self._reader.take_link(up=True)

    def on_declined(self) -> None:
        """Continue with an ordinary watch."""
        self._reader.follow(self._make_watch)

    def on_opened(self, stream: MultiplexedStream, number: int) -> None:
        """Continue with the watch that the agent has opened."""
        self.multiplexer.remove(self, in_agent=False)
        self.position = "token", stream.token
        self._opened = Stream(stream.connection, number)
        stream.receive(self._opened)
        self._reader.follow(self._make_watch)

    def on_lost(self, stream: MultiplexedStream) -> None:
        """Resume from the stream's token."""
        self._reader.take_link(up=False)
        self.multiplexer.add(self, ("token", stream.token))

    def _make_watch(self) -> AsyncPresenceWatch:
        watch = self.multiplexer.disco.watch_presence(self.topic, on_link=self._reader.take_link)
        if self.position is not None:
            opened, self._opened = self._opened, None
            progress = watches.take_over(watch, opened)
            assert isinstance(progress, WatchProgress)
            synced = ["synced", 0, None, None, None, b"", self.position[1], None]
            progress.view.receive([synced], time.monotonic())
        return watch


class ListenSubscription(Subscription):
    """Listens to a topic. It has a queue, and its reader a task, only while messages are unread.

    As the `Receiver` of the stream that the agent has opened, it has that stream's `number`.
    """

    __slots__ = ("_lost", "_progress", "_reader", "_unread", "number")

    def __init__(self, multiplexer: Multiplexer, reader: MessageReader) -> None:
        super().__init__(multiplexer, reader.name)
        self.number = 0  # none was opened
        self._reader = reader
        self._progress: ListenProgress | None = None  # from the first message on
        self._unread: Stream | None = None
        self._lost: MultiplexedStream | None = None  # while its last messages are read

    def close(self) -> None:
        """End the subscription. The reader closes the listener that it has made."""
        if self.stream is not None and self.number:
            self.stream.connection.detach(self.number)
        super().close()
        self._lost = self._unread = None

    def on_subscribed(self, *, missed: bool) -> None:
        """Report that the listener is in place, and then any gap."""
        self._reader.take_link(up=True)
        if missed or self.position == ("resume", None):
            row = ["missed", self.topic, None, "agent-away", time.time_ns() // 1_000_000]
            self.put(_batch([row]))

    def on_declined(self) -> None:
        """Continue with an ordinary listener."""
        self._reader.follow(self._make_listener)

    def on_opened(self, stream: MultiplexedStream, number: int) -> None:
        """Receive the batches of this number."""
        self.number = number
        stream.receive(self)

    def on_lost(self, stream: MultiplexedStream) -> None:
        """Resume once all messages are read, because the last batch may have `paused`."""
        if self._unread is None:
            self._resume(stream)
        else:
            self._lost = stream

    def put(self, reply: Reply | PackedBatch) -> None:
        """Queue a batch."""
        if self._unread is None:
            assert self.stream is not None
            self._unread = Stream(self.stream.connection, self.number)
            self._reader.read(self._messages(self._unread))
        self._unread.put(reply)

    def wake(self) -> None:
        """Do nothing: `on_lost` reports the end of the connection."""

    def _messages(self, unread: Stream) -> Iterator[Message]:
        if self._progress is None:
            self._progress = ListenProgress(calls.listen([self.topic]), None)
        progress = self._progress
        while (reply := unread.take()) is not None:
            progress.receive(reply, time.monotonic())
            while progress.ready:
                yield progress.ready.popleft()
            if self.stream is not None and self.number and (batches := progress.room()):
                self.stream.notify(calls.more(self.number, batches))
        self._unread = None
        if (lost := self._lost) is not None:
            self._lost = None
            self._resume(lost)

    def _resume(self, lost: MultiplexedStream) -> None:
        paused_by = None if self.topic in lost.unpaused else lost.paused_by
        own_pause = None if self._progress is None else self._progress.end_stream()
        self.number = 0
        self._reader.take_link(up=False)
        self.multiplexer.add(self, ("resume", paused_by or own_pause))

    def _make_listener(self) -> AsyncListener:
        listener = self.multiplexer.disco.listen(self.topic, on_link=self._reader.take_link)
        if self.position is not None:
            progress = watches.take_over(listener, None)
            assert isinstance(progress, ListenProgress)
            progress.continue_from(self.position[1], self._progress)
        return listener


def _batch(rows: list[Any]) -> Reply:
    return Reply(0, Call("listen", {}, lambda *_: None), Status.MORE, [rows], None)
