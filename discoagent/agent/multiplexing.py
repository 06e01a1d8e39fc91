"""The operations `multiplex`, `subscribe` and `unsubscribe`."""

from itertools import count
from typing import Any

from discoagent.agent.context import Context
from discoagent.agent.local_api.multiplexed import Multiplexed, TopicSource
from discoagent.agent.local_api.operations import MultiplexCall, SubscribeCall, UnsubscribeCall
from discoagent.agent.local_api.replies import Caller
from discoagent.api import protocol
from discoagent.errors import InvalidRequest, shorten
from discoagent.quota import Quota

MULTIPLEXED_MAX = 10_000
MULTIPLEXED_PER_USER_MAX = 1_000  # because one event may open a stream for each


class Multiplexing:
    """The multiplexed streams of all clients."""

    def __init__(
        self, context: Context, *, watches: TopicSource[Any], listeners: TopicSource[Any]
    ) -> None:
        self._send = context.socket.send
        self._replies = context.server
        self._sources = {"watch": watches, "listen": listeners}
        self._streams: dict[bytes, dict[int, Multiplexed[Any]]] = {}  # by connection and number
        self._quota = Quota[int](MULTIPLEXED_MAX, MULTIPLEXED_PER_USER_MAX)
        self._numbers = count(-1, -1)  # the numbers of clients are never negative
        context.server.add(
            {
                MultiplexCall: self._open,
                SubscribeCall: self._subscribe,
                UnsubscribeCall: self._unsubscribe,
            }
        )

    def cancel(self, name: bytes, number: int) -> None:
        """End a multiplexed stream and send its last answer, if there is such a stream."""
        if (stream := self._streams.get(name, {}).pop(number, None)) is not None:
            self._close(stream)
            self._send(name, protocol.done(number, {}))

    def drop(self, name: bytes) -> None:
        """Remove all multiplexed streams of a closed connection."""
        for stream in self._streams.pop(name, {}).values():
            self._close(stream)

    def close(self) -> None:
        """Forget all streams. Removing each topic would only delay the end of the incarnation."""
        self._streams.clear()

    def _open(self, caller: Caller, call: MultiplexCall) -> None:
        name, number, uid = caller.name, caller.number, caller.asker.uid
        if number in self._streams.get(name, ()):
            raise InvalidRequest(f"number: {number} is already an open stream", field="number")
        if not self._quota.take(uid):
            raise InvalidRequest(
                f"multiplex: uid {uid} has {self._quota.held(uid)} multiplexed streams, the "
                "maximum for one user at the moment: end some, or subscribe more topics to each",
                kind="limit",
            )
        stream = Multiplexed(caller, self._sources[call.kind], self._send, self._numbers.__next__)
        self._streams.setdefault(name, {})[number] = stream
        self._send(name, protocol.more(number, []))

    def _subscribe(self, caller: Caller, call: SubscribeCall) -> None:
        stream = self._find(caller, call.stream)
        if known := next(filter(stream.topics.__contains__, call.topics), None):
            raise InvalidRequest(f"topics: {shorten(known)} is already subscribed", field="topics")
        stream.source.subscribe(stream, caller, call)

    def _unsubscribe(self, caller: Caller, call: UnsubscribeCall) -> None:
        stream = self._find(caller, call.stream)
        for topic in call.topics:
            if topic in stream.topics:  # otherwise the `opened` of its watch may be on the way
                stream.source.unsubscribe(stream, topic)
        self._replies.answer(caller, {})

    def _find(self, caller: Caller, number: int) -> Multiplexed[Any]:
        if (stream := self._streams.get(caller.name, {}).get(number)) is None:
            text = f"stream: this connection has no multiplexed stream with the number {number}"
            raise InvalidRequest(text, field="stream")
        return stream

    def _close(self, stream: Multiplexed[Any]) -> None:
        self._quota.give_back(stream.uid)
        for topic in list(stream.topics):
            stream.source.unsubscribe(stream, topic)
