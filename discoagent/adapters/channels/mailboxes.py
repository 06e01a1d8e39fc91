"""The channels and groups of this process. Any thread may put, and any event loop may take."""

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

CHANNEL_BYTES_MAX = 64 * 1024 * 1024  # a channel that holds this much is full too

Waiter = asyncio.Future[None]


class Limits(NamedTuple):
    """The settings of a layer. `capacity` returns that of a channel."""

    expiry: float
    group_expiry: float
    capacity: Callable[[str], int]


class Letter(NamedTuple):
    """A packed message, and the time at which it expires."""

    body: bytes
    until: float


class Letters:
    """The messages that wait for one channel."""

    __slots__ = ("_bytes", "_capacity", "_letters")

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._letters: deque[Letter] = deque()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._letters)

    def add(self, letter: Letter, now: float) -> bool:
        """Add a message; return False if there is no room."""
        if self._letters:
            self.expire(now)
        if len(self._letters) >= self._capacity or self._bytes >= CHANNEL_BYTES_MAX:
            return False
        self._letters.append(letter)
        self._bytes += len(letter.body)
        return True

    def pop(self) -> Letter:
        """Remove and return the oldest message."""
        letter = self._letters.popleft()
        self._bytes -= len(letter.body)
        return letter

    def expire(self, now: float) -> int:
        """Drop the messages that have expired, and return their number."""
        count = 0
        while self._letters and self._letters[0].until <= now:
            self.pop()
            count += 1
        return count


@dataclass(slots=True)
class _Mailbox:
    letters: Letters
    waiters: list[Waiter] = field(default_factory=list)
    groups: set[str] = field(default_factory=set)
    read_at: float = -inf
    member_until: float = -inf  # unless a reader waits


class Mailboxes:
    """A message stays in its mailbox until a reader returns it, so a cancellation loses nothing."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._lock = threading.Lock()
        self._boxes: dict[str, _Mailbox] = {}
        self._groups: dict[str, dict[str, _Mailbox]] = {}

    # ---- messages

    def put(self, channel: str, body: bytes) -> bool:
        """Add a message to a channel; return False if that is full."""
        with self._lock:
            full, waiters = self._put([(channel, self._box(channel))], body)
        _wake(waiters)
        return not full

    def put_group(self, group: str, body: bytes) -> tuple[list[str], list[str]]:
        """Add a message to the members of a group.

        Returns the members that are full, and those without `!`, whose readers may be elsewhere.
        """
        with self._lock:
            members = self._groups.get(group, {})
            shared = [it for it in members if "!" not in it]
            full, waiters = self._put((it for it in members.items() if "!" in it[0]), body)
        _wake(waiters)
        return full, shared

    def _put(
        self, boxes: Iterable[tuple[str, _Mailbox]], body: bytes
    ) -> tuple[list[str], list[Waiter]]:
        now = time.monotonic()
        letter = Letter(body, now + self._limits.expiry)
        full: list[str] = []
        waiters: list[Waiter] = []
        for channel, box in boxes:
            if not box.letters.add(letter, now):
                full.append(channel)
            elif box.waiters:
                waiters += box.waiters
                box.waiters.clear()
                self._note_read(box, now, self._limits.group_expiry)
        return full, waiters

    async def take(self, channel: str) -> bytes:
        """Wait for the next message of a channel."""
        while True:
            with self._lock:
                box, now = self._box(channel), time.monotonic()
                self._note_read(box, now, self._limits.group_expiry)
                box.letters.expire(now)
                if box.letters:
                    return box.letters.pop().body
                waiter = asyncio.get_running_loop().create_future()
                box.waiters.append(waiter)
            try:
                await waiter
            except asyncio.CancelledError:
                # Channels never says that a consumer has ended. This is the only sign of it.
                with self._lock:
                    if waiter in box.waiters:
                        box.waiters.remove(waiter)
                    self._note_read(box, time.monotonic(), self._limits.expiry)
                raise

    def fail(self, error: Exception) -> None:
        """Let all readers that wait raise an error."""
        with self._lock:
            waiters = [it for box in self._boxes.values() for it in box.waiters]
            for box in self._boxes.values():
                box.waiters.clear()
        _wake(waiters, error)

    # ---- readers

    def begin_reading(self, channel: str) -> None:
        """Count a channel as read, before its reader takes a message."""
        with self._lock:
            self._box(channel).read_at = time.monotonic()

    def is_read(self, channel: str) -> bool:
        """Return whether a reader waits, or has done so within `expiry`."""
        with self._lock:
            box = self._boxes.get(channel)
            return box is not None and self._is_read(box, time.monotonic())

    def _is_read(self, box: _Mailbox, now: float) -> bool:
        return bool(box.waiters) or now - box.read_at < self._limits.expiry

    @staticmethod
    def _note_read(box: _Mailbox, now: float, stays: float) -> None:
        box.read_at, box.member_until = now, now + stays

    # ---- groups

    def add(self, group: str, channel: str) -> None:
        """Add a channel to a group."""
        with self._lock:
            box = self._groups.setdefault(group, {})[channel] = self._box(channel)
            box.groups.add(group)
            box.member_until = time.monotonic() + self._limits.group_expiry

    def discard(self, group: str, channel: str) -> None:
        """Remove a channel from a group, if it is a member."""
        with self._lock:
            self._discard(group, channel)

    def _discard(self, group: str, channel: str) -> None:
        if (box := self._groups.get(group, {}).pop(channel, None)) is not None:
            box.groups.remove(group)
            if not self._groups[group]:
                del self._groups[group]

    # ---- forgetting

    def sweep(self) -> None:
        """Forget the messages, memberships and channels that have expired."""
        with self._lock:
            now = time.monotonic()
            for channel, box in list(self._boxes.items()):
                box.letters.expire(now)
                box.waiters = [it for it in box.waiters if not it.get_loop().is_closed()]
                if box.waiters:
                    continue
                for group in list(box.groups) if now >= box.member_until else ():
                    self._discard(group, channel)
                is_reader = "!" not in channel and self._is_read(box, now)
                if not (box.letters or box.groups or is_reader):
                    del self._boxes[channel]

    def clear(self) -> None:
        """Forget all messages and groups. Readers go on waiting."""
        with self._lock:
            self._groups.clear()
            for channel, box in self._boxes.items():
                box.letters = Letters(self._limits.capacity(channel))
                box.groups.clear()

    def _box(self, channel: str) -> _Mailbox:
        if (box := self._boxes.get(channel)) is None:
            box = self._boxes[channel] = _Mailbox(Letters(self._limits.capacity(channel)))
        return box


def _wake(waiters: list[Waiter], error: Exception | None = None) -> None:
    """Wake readers, with one call for each event loop."""
    by_loop: dict[asyncio.AbstractEventLoop, list[Waiter]] = {}
    for waiter in waiters:
        by_loop.setdefault(waiter.get_loop(), []).append(waiter)
    for loop, its_waiters in by_loop.items():
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(_resolve, its_waiters, error)


def _resolve(waiters: list[Waiter], error: Exception | None) -> None:
    for waiter in waiters:
        if waiter.done():
            continue
        if error is None:
            waiter.set_result(None)
        else:
            waiter.set_exception(error)
