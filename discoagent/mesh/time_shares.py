"""The share of the event loop's time that the questions of one host may take."""

import asyncio
import time
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field

SHARE = 0.1
BURST = 0.02  # seconds of work that need not wait
WAITING_BYTES_MAX = 16 * 1024 * 1024  # of all hosts


@dataclass(slots=True)
class _Host[C: Hashable]:
    paid_at: float = 0.0  # when its work so far will be within its share
    waiting: dict[C, bytes] = field(default_factory=dict)
    timer: asyncio.TimerHandle | None = None


class TimeShares[C: Hashable]:
    """Passes frames on, later if their host has had its share.

    A question replaces the last one of its connection, so only the newest waits.
    """

    def __init__(self, deliver: Callable[[C, bytes], None]) -> None:
        self._deliver = deliver
        self._loop = asyncio.get_running_loop()
        self._hosts: dict[bytes, _Host[C]] = {}
        self._waiting_bytes = 0

    def offer(self, host: bytes, connection: C, frame: bytes) -> bool:
        """Deliver a frame now or later; return False if there is no room for it to wait."""
        it = self._hosts.get(host) or self._hosts.setdefault(host, _Host())
        waiting_bytes = self._waiting_bytes + len(frame) - len(it.waiting.get(connection, b""))
        if it.timer is not None and waiting_bytes > WAITING_BYTES_MAX:
            return False
        it.waiting[connection], self._waiting_bytes = frame, waiting_bytes
        if it.timer is None:
            self._take(it)
        return True

    def sweep(self) -> None:
        """Forget the hosts that owe nothing."""
        now = self._loop.time()
        self._hosts = {name: it for name, it in self._hosts.items() if it.timer or it.paid_at > now}

    def close(self) -> None:
        """Drop the frames that wait."""
        for it in self._hosts.values():
            if it.timer is not None:
                it.timer.cancel()

    def _take(self, it: _Host[C]) -> None:
        it.timer = None
        if not it.waiting:
            return
        connection = next(iter(it.waiting))
        frame = it.waiting.pop(connection)
        self._waiting_bytes -= len(frame)
        now, began = self._loop.time(), time.thread_time()
        self._deliver(connection, frame)
        it.paid_at = max(it.paid_at, now) + (time.thread_time() - began) / SHARE
        if it.waiting or it.paid_at > now + BURST / SHARE:
            it.timer = self._loop.call_at(it.paid_at - BURST / SHARE, self._take, it)
