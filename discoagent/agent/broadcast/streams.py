"""The answers to `listen`: batches of rows, as far as each listener has credit, like a watch's."""

from collections.abc import Callable
from dataclasses import dataclass

from discoagent.agent.local_api.connections import LocalSocket
from discoagent.agent.local_api.replies import Caller
from discoagent.api import protocol
from discoagent.broadcast import codec
from discoagent.broadcast.exchange import Exchange
from discoagent.broadcast.listeners import Listener
from discoagent.errors import InvalidRequest


@dataclass(slots=True)
class _Stream:
    name: bytes
    number: int
    listener: Listener
    credit: int = protocol.WATCH_CREDIT
    is_sending: bool = False


class ListenerStreams:
    """The listeners by their connections and the numbers of their requests."""

    def __init__(self, exchange: Exchange, socket: LocalSocket, wall_ms: Callable[[], int]) -> None:
        self._exchange, self._socket, self._wall_ms = exchange, socket, wall_ms
        self._streams: dict[Listener, _Stream] = {}
        self._of: dict[bytes, dict[int, _Stream]] = {}

    def open(self, caller: Caller, topics: frozenset[str], resume: int | None, now: float) -> None:
        """Add a listener, and confirm that with a batch. Raises InvalidRequest.

        `resume` is the incarnation that has paused it. The batch is empty unless it goes on there.
        """
        name, number = caller.name, caller.number
        if number in self._of.get(name, ()):
            raise InvalidRequest(f"number: {number} is already an open listener", field="number")
        listener = self._exchange.listen(caller.asker.uid, topics, now)
        stream = self._streams[listener] = _Stream(name, number, listener)
        self._of.setdefault(name, {})[number] = stream
        resumes = resume is not None and self._exchange.resume(listener, resume)
        rows = [codec.resumed_row()] if resumes else []
        stream.credit -= len(rows)
        if not self._socket.send(name, protocol.batch(number, rows)):
            self.drop(name)  # it was closed while the request waited for its user's groups
        self.wake(listener)

    def pause(self, incarnation: int) -> None:
        """Send the listeners their remaining rows, whatever their credit, and then `paused`."""
        listeners, paused = self._exchange.listeners, codec.paused_row(incarnation)
        for listener in listeners.pausable(self._streams):
            # Sending may close a connection, and with it other listeners.
            while (stream := self._streams.get(listener)) is not None:
                rows = listeners.read(listener, self._wall_ms)
                last = [] if listener.has_rows else [paused]
                self._socket.send(stream.name, protocol.batch(stream.number, rows + last))
                if last:
                    break

    def more(self, name: bytes, number: int, batches: int) -> None:
        """Add credit for more batches, if there is such a listener."""
        if (stream := self._of.get(name, {}).get(number)) is not None:
            stream.credit = min(stream.credit + batches, protocol.WATCH_CREDIT_MAX)
            self.wake(stream.listener)

    def cancel(self, name: bytes, number: int) -> None:
        """End a listener and send its last answer, if there is such a listener."""
        if (stream := self._of.get(name, {}).pop(number, None)) is not None:
            self._close(stream)
            self._socket.send(name, protocol.done(number, {}))

    def drop(self, name: bytes) -> None:
        """Remove all listeners of a closed connection."""
        for stream in self._of.pop(name, {}).values():
            self._close(stream)

    def wake(self, listener: Listener) -> None:
        """Send a listener's rows in its connection's next turn."""
        stream = self._streams.get(listener)
        if stream is not None and stream.credit and not stream.is_sending and listener.has_rows:
            stream.is_sending = True
            self._socket.stream(stream.name, self._frames(stream), light=True)

    def _close(self, stream: _Stream) -> None:
        stream.credit = 0
        del self._streams[stream.listener]
        self._exchange.unlisten(stream.listener)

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
