"""Keeps the agent's replies from the watches and listeners of an `AsyncDisco`."""

from discoagent.client._async.connection import AsyncConnection


class Withheld:
    """`streams` are those that were opened from now on, and whose arguments `fit`."""

    def __init__(self, monkeypatch, fit):
        self.streams = {}
        self._fit = fit
        begin = AsyncConnection.stream

        def stream(connection, call):
            opened = begin(connection, call)
            if self._fit(call.arguments):
                opened.put = self.streams.setdefault(opened, []).append
            return opened

        monkeypatch.setattr(AsyncConnection, "stream", stream)

    def release(self):
        """Deliver these replies, and all further ones."""
        self._fit = lambda _: False
        for stream, replies in self.streams.items():
            del stream.put
            for reply in replies:
                stream.put(reply)
