"""Makes messages of bytes of what a listener gets. Neither framework can pass `missed` on."""

import time
from typing import NamedTuple

from discoagent.adapters.messaging.pieces import EVENT, Joiner, Piece
from discoagent.client.reports import new_troubles
from discoagent.model.message import Message


class Received(NamedTuple):
    """A whole message. The agents vouch for `node` and `uid`; `sender` is a process's own claim."""

    topic: str
    node: str | None
    uid: int | None
    sender: str
    data: bytes


class Receiver:
    """The receiving side of one listener, for one thread or task. It logs what it drops."""

    def __init__(self, own_sender: str) -> None:
        """The messages of `own_sender` are skipped, because its process has delivered them."""
        self._own_sender = own_sender
        self._joiner = Joiner()
        self._lost, self._malformed = new_troubles(), new_troubles()

    def take(self, message: Message) -> Received | None:
        """Process what the listener has got; return the message that this completes, if any."""
        if message.payload is None:
            origin = "" if message.node is None else f" from node {message.node}"
            text = f"messages on {message.topic}{origin} may be lost: {message.cause}"
            advice = "see `discoctl manual 'broadcast#what-is-promised'`"
            self._lost.report((message.cause, message.node), text, advice)
            return None
        if message.payload.get("sender") == self._own_sender:
            return None
        try:
            if message.event != EVENT:
                raise ValueError(f"its event is not `{EVENT}`")  # noqa: TRY301
            piece = Piece.of(message.payload)
        except ValueError as error:
            self.skip(message, str(error))
            return None
        data = self._joiner.add((message.node, message.uid), piece, time.monotonic())
        if data is None:
            self.expire()
            return None
        return Received(message.topic, message.node, message.uid, piece.sender, data)

    def skip(self, message: Message | Received, why: str) -> None:
        """Log a malformed message. `why` must not quote it."""
        origin = f"of uid {message.uid} on node {message.node}"
        text = f"skipped a malformed message on {message.topic}, {origin}: {why}"
        self._malformed.report((message.node, message.uid), text)

    def expire(self) -> None:
        """Free the messages whose rest has not come. Call it now and then."""
        self._joiner.expire(time.monotonic())
        if count := self._joiner.abandoned:
            self._joiner.abandoned = 0
            text = "dropped a message whose last pieces have not come; its sender may have ended"
            self._lost.report("unfinished", text, times=count)
