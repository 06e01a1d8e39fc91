"""The log as a stream for `discoctl monitor`, with a level for each client."""

import asyncio
import contextlib
import threading
from collections.abc import Callable
from typing import NamedTuple, Protocol

from discoagent.api import protocol

Line = tuple[int, str, str]  # milliseconds since the epoch, level, message
LINES_MAX = 1_000  # waiting lines; further ones are dropped


class Listen(Protocol):
    """The type of `logs.listen`."""

    def __call__(self, level: str, take: Callable[[int, str, str], None]) -> Callable[[], None]:
        """Call `take` with each line from now on; return a function that ends it."""


class _Monitor(NamedTuple):
    lines: list[Line]
    stop: Callable[[], None]


class LogStreams:
    """Sends the lines of the log to clients. Lines may come from any thread."""

    def __init__(
        self,
        *,
        loop: asyncio.AbstractEventLoop,
        send: Callable[[bytes, bytes], bool],
        listen: Listen,
    ) -> None:
        """`send` returns whether the client is connected."""
        self._loop = loop
        self._send = send
        self._listen = listen
        self._lock = threading.Lock()  # for the waiting lines
        self._open: dict[tuple[bytes, int], _Monitor] = {}

    def open(self, name: bytes, number: int, level: str) -> None:
        """Start sending lines of at least this level as MORE answers to this request."""
        key = (name, number)
        self._end(key)
        lines: list[Line] = []

        def take(at_ms: int, word: str, message: str) -> None:
            with self._lock:
                first = not lines
                if len(lines) < LINES_MAX:
                    lines.append((at_ms, word, message))
                else:
                    lines[-1] = (at_ms, "warning", "lines are missing here: they came too fast")
            if first:
                with contextlib.suppress(RuntimeError):  # the event loop is closed
                    self._loop.call_soon_threadsafe(self._flush, key)

        self._open[key] = _Monitor(lines, self._listen(level, take))

    def cancel(self, name: bytes, number: int) -> None:
        """End a stream with a last answer; no effect if there is none."""
        if self._end((name, number)):
            self._send(name, protocol.done(number, {}))

    def drop(self, name: bytes) -> None:
        """End the streams of a closed connection."""
        for key in [key for key in self._open if key[0] == name]:
            self._end(key)

    def close(self) -> None:
        """End all streams."""
        for key in list(self._open):
            self.cancel(*key)

    def _end(self, key: tuple[bytes, int]) -> bool:
        monitor = self._open.pop(key, None)
        if monitor is not None:
            monitor.stop()
        return monitor is not None

    def _flush(self, key: tuple[bytes, int]) -> None:
        monitor = self._open.get(key)
        if monitor is None or not monitor.lines:
            return
        with self._lock:
            lines = monitor.lines.copy()
            monitor.lines.clear()
        name, number = key
        if not self._send(name, protocol.more(number, lines)):
            self._end(key)
