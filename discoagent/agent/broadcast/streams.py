"""The answers to `listen`: batches of rows, as far as each listener has credit, like a watch's.

Each topic of a multiplexed stream has a listener too. It gets its stream with its first row.
"""

from collections.abc import Callable
from dataclasses import dataclass

from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.local_api.connections import LocalSocket
from discoagent.agent.local_api.multiplexed import Multiplexed
from discoagent.agent.local_api.replies import Caller
from discoagent.api import protocol
from discoagent.broadcast import codec
from discoagent.broadcast.exchange import Exchange
from discoagent.broadcast.listeners import Listener
from discoagent.errors import InvalidRequest, Refused


@dataclass(slots=True)
class _Stream:
    name: bytes
    number: int
    asker: ClientCredentials
    listener: Listener
    credit: int = protocol.WATCH_CREDIT
    is_sending: bool = False


class ListenerStreams:
    """The listeners by their connections and the numbers of their requests."""

    def __init__(self, exchange: Exchange, socket: LocalSocket, wall_ms: Callable[[], int]) -> None:
        self._exchange, self._socket, self._wall_ms = exchange, socket, wall_ms
        self._streams: dict[Listener, _Stream] = {}
        self._of: dict[bytes, dict[int, _Stream]] = {}
        self._parents: dict[Listener, Multiplexed[Listener]] = {}

    def open(self, caller: Caller, topics: frozenset[str], resume: int | None, now: float) -> None:
        """Add a listener, and confirm that with a batch. Raises InvalidRequest.

        `resume` is the incarnation that has paused it. The batch is empty unless it goes on there.
        """
        name, number = caller.name, caller.number
        if number in self._of.get(name, ()):
            raise InvalidRequest(f"number: {number} is already an open listener", field="number")
        listener = self._exchange.listen(caller.asker.uid, topics, now)
        stream = self._add(_Stream(name, number, caller.asker, listener))
        resumes = resume is not None and self._exchange.resume(listener, resume)
        rows = [codec.resumed_row()] if resumes else []
        stream.credit -= len(rows)
        if not self._socket.send(name, protocol.batch(number, rows)):
            self.drop(name)  # it was closed while the request waited for its user's groups
        self.wake(listener)

    def subscribe(
        self,
        parent: Multiplexed[Listener],
        topics: list[str],
        resume: int | None,
        now: float,
        answer: Callable[[list[str]], None],
    ) -> None:
        """Add a listener for each topic; `answer` gets the topics that could not resume.

        Raises InvalidRequest.
        """
        listeners, missed = self._exchange.listen_to_each(parent.uid, topics, now), []
        for topic, listener in zip(topics, listeners, strict=True):
            parent.topics[topic] = listener
            self._parents[listener] = parent
            if resume is not None and not self._exchange.resume(listener, resume):
                missed.append(topic)
        answer(missed)
        for listener in listeners:
            self.wake(listener)

    def unsubscribe(self, parent: Multiplexed[Listener], topic: str) -> None:
        """Remove the listener of a topic, with its stream if it has one."""
        listener = parent.topics[topic]
        if (stream := self._streams.get(listener)) is not None:
            self._of.get(stream.name, {}).pop(stream.number, None)
        self._close(listener)

    def listeners(self) -> list[Listener]:
        """Return all listeners."""
        return list(self._streams | self._parents)

    def asker_of(self, listener: Listener) -> ClientCredentials | None:
        """Return the client of a listener; None if it has ended."""
        if (parent := self._parents.get(listener)) is not None:
            return parent.caller.asker
        return stream.asker if (stream := self._streams.get(listener)) else None

    def refuse(self, listener: Listener, error: Refused) -> None:
        """End a listener with this last answer. An idle topic gets a stream for that."""
        if listener not in self._streams:
            self._open_for(self._parents[listener], listener)
        if (stream := self._streams.get(listener)) is not None:  # sending may close a connection
            del self._of[stream.name][stream.number]
            self._close(listener)
            self._socket.send(stream.name, protocol.failed(stream.number, error))

    def pause(self, incarnation: int) -> None:
        """Send the listeners their remaining rows, whatever their credit, and then `paused`."""
        listeners, paused = self._exchange.listeners, codec.paused_row(incarnation)
        for listener in listeners.pausable(self._pause_multiplexed(incarnation)):
            # Sending may close a connection, and with it other listeners.
            while (stream := self._streams.get(listener)) is not None:
                rows = listeners.read(listener, self._wall_ms)
                last = [] if listener.has_rows else [paused]
                self._socket.send(stream.name, protocol.batch(stream.number, rows + last))
                if last:
                    break

    def _pause_multiplexed(self, incarnation: int) -> list[Listener]:
        """Pause all multiplexed listeners without unread rows; return the other listeners.

        One row stands for all of a stream's, and comes first. So it fits into the socket's buffer.
        """
        unread: dict[Multiplexed[Listener], list[str]] = {
            it: [] for it in {*self._parents.values()}
        }
        for listener in [it for it in self._parents if it.has_rows]:
            self.wake(listener)
            if listener in self._parents:  # sending may close a connection
                unread[self._parents[listener]] += listener.feed.topics
        for parent, topics in unread.items():
            parent.send_row("paused", incarnation, topics)
        return [it for it in self._streams if it.has_rows or it not in self._parents]

    def more(self, name: bytes, number: int, batches: int) -> None:
        """Add credit for more batches, if there is such a listener."""
        if (stream := self._of.get(name, {}).get(number)) is not None:
            stream.credit = min(stream.credit + batches, protocol.WATCH_CREDIT_MAX)
            self.wake(stream.listener)

    def cancel(self, name: bytes, number: int) -> None:
        """End a listener and send its last answer, if there is such a listener."""
        if (stream := self._of.get(name, {}).pop(number, None)) is not None:
            self._close(stream.listener)
            self._socket.send(name, protocol.done(number, {}))

    def drop(self, name: bytes) -> None:
        """Remove all listeners of a closed connection."""
        for stream in self._of.pop(name, {}).values():
            self._close(stream.listener)

    def wake(self, listener: Listener) -> None:
        """Send a listener's rows in its connection's next turn."""
        if not listener.has_rows:
            return
        if listener not in self._streams and listener in self._parents:
            self._open_for(self._parents[listener], listener)
        stream = self._streams.get(listener)
        if stream is not None and stream.credit and not stream.is_sending:
            stream.is_sending = True
            self._socket.stream(stream.name, self._frames(stream), light=True)

    def _open_for(self, parent: Multiplexed[Listener], listener: Listener) -> None:
        (topic,) = listener.feed.topics
        number = parent.next_number()
        self._add(_Stream(parent.name, number, parent.caller.asker, listener))
        parent.announce(topic, number)

    def _add(self, stream: _Stream) -> _Stream:
        self._streams[stream.listener] = stream
        self._of.setdefault(stream.name, {})[stream.number] = stream
        return stream

    def _close(self, listener: Listener) -> None:
        if (stream := self._streams.pop(listener, None)) is not None:
            stream.credit = 0
        if (parent := self._parents.pop(listener, None)) is not None:
            (topic,) = listener.feed.topics
            del parent.topics[topic]
        self._exchange.unlisten(listener)

    def _frames(self, stream: _Stream) -> protocol.Frames:
        """Read the rows only when the connection has room for them."""
        while stream.credit:
            rows = self._exchange.listeners.read(stream.listener, self._wall_ms)
            stream.credit -= bool(rows)
            frame = protocol.batch(stream.number, rows) if rows else b""
            if not stream.listener.has_rows:
                stream.is_sending = False
                return [frame] if frame else []
            yield frame
        stream.is_sending = False
        return []
