"""The channels and groups of this process. Any thread may put, and any event loop may take."""

import asyncio
import threading
import time
from bisect import insort
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import NamedTuple

CHANNEL_BYTES_MAX = 64 * 1024 * 1024  # a channel that holds this much is full too
REQUEST_SECONDS = 1.0  # for which a reader waits for a job that it has requested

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


class Offer(NamedTuple):
    """Another process has jobs for a name, and gives one to a reader that repeats the secret."""

    holder: str
    secret: str


class Letters:
    """The messages that wait for one channel.

    `expired` counts those that have expired since the last sweep. `has_gap` is true if the channel
    has lost a message by expiry since its last read.
    """

    __slots__ = ("_bytes", "_capacity", "_letters", "expired", "has_gap")

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._letters: deque[Letter] = deque()
        self._bytes = 0
        self.expired = 0
        self.has_gap = False

    def __len__(self) -> int:
        return len(self._letters)

    def add(self, letter: Letter, now: float, *, force: bool = False) -> bool:
        """Add a message in the order of expiry; return False if there is no room."""
        if self._letters:
            self.expire(now)
        if not force and (len(self._letters) >= self._capacity or self._bytes >= CHANNEL_BYTES_MAX):
            return False
        if self._letters and letter.until < self._letters[-1].until:
            insort(self._letters, letter, key=lambda it: it.until)
        else:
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
            self.has_gap = True
        self.expired += count
        return count


@dataclass(slots=True)
class _Mailbox:
    letters: Letters
    waiters: list[Waiter] = field(default_factory=list)
    groups: set[str] = field(default_factory=set)
    read_at: float = -inf
    member_until: float = -inf  # unless a reader waits
    offer: Offer | None = None  # the latest, until it is used
    requested_at: float = -inf  # of a job that has not come yet

    def use_offer(self, now: float) -> Offer | None:
        """Return the offer, if a job is to be requested now."""
        if self.offer is None or not self.waiters or now - self.requested_at < REQUEST_SECONDS:
            return None
        offer, self.offer, self.requested_at = self.offer, None, now
        return offer


class _Suspended(NamedTuple):
    """The groups to which a channel returns if it is read before `until`."""

    groups: set[str]
    until: float


class Mailboxes:
    """A message stays in its mailbox until a reader returns it, so a cancellation loses nothing."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._lock = threading.Lock()
        self._boxes: dict[str, _Mailbox] = {}
        self._groups: dict[str, dict[str, _Mailbox]] = {}
        self._suspended: OrderedDict[str, _Suspended] = OrderedDict()
        self._with_jobs: dict[str, _Mailbox] = {}  # some may have been emptied since
        self._late_reader: str | None = None

    # ---- messages

    def put(self, channel: str, body: bytes) -> bool:
        """Add a message to a channel; return False if that is full."""
        with self._lock:
            full, waiters = self._put([(channel, box := self._box(channel))], body)
            if "!" not in channel:
                self._with_jobs[channel] = box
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
                self._note_read(box, now)
        return full, waiters

    async def take(self, channel: str, request: Callable[[str, Offer], None]) -> bytes:
        """Wait for the next message of a channel. `request` asks another process for a job."""
        while True:
            with self._lock:
                box, now = self._box(channel), time.monotonic()
                self._note_read(box, now)
                self._resume(channel, now)
                box.letters.expire(now)
                if box.letters.has_gap and "!" in channel:  # so its consumer was busy, not gone
                    self._late_reader, box.letters.has_gap = channel, False
                if box.letters:
                    return box.letters.pop().body
                waiter = asyncio.get_running_loop().create_future()
                box.waiters.append(waiter)
                offer = box.use_offer(now)
            if offer is not None:
                request(channel, offer)
            try:
                await waiter
            except asyncio.CancelledError:
                with self._lock:
                    if waiter in box.waiters:
                        box.waiters.remove(waiter)
                    self._note_read(box, time.monotonic())
                raise

    def fail(self, error: Exception) -> None:
        """Let all readers that wait raise an error."""
        with self._lock:
            waiters = [it for box in self._boxes.values() for it in box.waiters]
            for box in self._boxes.values():
                box.waiters.clear()
        _wake(waiters, error)

    # ---- jobs that move between processes

    def names_with_jobs(self) -> list[str]:
        """Return the names without `!` for which messages wait."""
        with self._lock:
            self._with_jobs = {name: it for name, it in self._with_jobs.items() if it.letters}
            return list(self._with_jobs)

    def pop_job(self, channel: str) -> Letter | None:
        """Remove and return the oldest message for a name without `!`, if there is one."""
        with self._lock:
            if (box := self._with_jobs.get(channel)) is None:
                return None
            box.letters.expire(time.monotonic())
            return box.letters.pop() if box.letters else None

    def pop_jobs(self) -> list[tuple[str, bytes]]:
        """Remove all messages for names without `!`, and return each with its name."""
        return [
            (channel, letter.body)
            for channel in self.names_with_jobs()
            for letter in iter(partial(self.pop_job, channel), None)
        ]

    def offered(self, channels: Iterable[str], offer: Offer) -> list[str]:
        """Note an offer, and return the names for which a job is to be requested now."""
        with self._lock:
            now, wanted = time.monotonic(), []
            for channel in channels:
                if (box := self._boxes.get(channel)) is not None:
                    box.offer = offer
                    if box.use_offer(now):
                        wanted.append(channel)
            return wanted

    def declined(self, channel: str) -> None:
        """Note that the holder had no job left."""
        with self._lock:
            if (box := self._boxes.get(channel)) is not None:
                box.requested_at = -inf

    def put_handed(self, channel: str, body: bytes, seconds: float, offer: Offer) -> bool:
        """Add a job of another reader, with the time that it has left; return False if full."""
        with self._lock:
            box = self._with_jobs[channel] = self._box(channel)
            now = time.monotonic()
            letter = Letter(body, now + min(self._limits.expiry, seconds))
            # The channel was empty at the request, so later messages must not displace this one.
            if not box.letters.add(letter, now, force=box.requested_at > -inf):
                return False
            box.offer, box.requested_at = offer, -inf
            waiters, box.waiters = box.waiters, []
            if waiters:
                self._note_read(box, now)
        _wake(waiters)
        return True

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

    def pop_late_reader(self) -> str | None:
        """Return a channel with `!` that was read after a loss by expiry, since the last call."""
        with self._lock:
            channel, self._late_reader = self._late_reader, None
            return channel

    def _is_read(self, box: _Mailbox, now: float) -> bool:
        return bool(box.waiters) or now - box.read_at < self._limits.expiry

    def _note_read(self, box: _Mailbox, now: float) -> None:
        box.read_at, box.member_until = now, now + self._limits.group_expiry

    # ---- groups

    def add(self, group: str, channel: str) -> None:
        """Add a channel to a group."""
        with self._lock:
            now = time.monotonic()
            self._resume(channel, now)
            self._add(group, channel, now)

    def _add(self, group: str, channel: str, now: float) -> None:
        box = self._groups.setdefault(group, {})[channel] = self._box(channel)
        box.groups.add(group)
        box.member_until = now + self._limits.group_expiry

    def _resume(self, channel: str, now: float) -> None:
        if (suspended := self._suspended.pop(channel, None)) is not None and now < suspended.until:
            self._box(channel).letters.has_gap = True  # the sweep may have deleted its mailbox
            for group in suspended.groups:
                self._add(group, channel, now)

    def discard(self, group: str, channel: str) -> None:
        """Remove a channel from a group, if it is a member."""
        with self._lock:
            self._discard(group, channel)
            if (suspended := self._suspended.get(channel)) is not None:
                suspended.groups.discard(group)

    def _discard(self, group: str, channel: str) -> None:
        if (box := self._groups.get(group, {}).pop(channel, None)) is not None:
            box.groups.remove(group)
            if not self._groups[group]:
                del self._groups[group]

    # ---- forgetting

    def sweep(self) -> dict[str, int]:
        """Forget all that has expired. Return how many messages each name without `!` has lost.

        A channel leaves its groups if it is not read for `expiry` and a message expires, as when a
        consumer ends without `group_discard`. Its next `receive` or `group_add` within
        `group_expiry` puts it back, without the messages in between.
        """
        with self._lock:
            now, lost = time.monotonic(), {}
            for channel, box in list(self._boxes.items()):
                box.letters.expire(now)
                expired, box.letters.expired = box.letters.expired, 0
                box.waiters = [it for it in box.waiters if not it.get_loop().is_closed()]
                if expired and "!" not in channel:
                    lost[channel] = expired
                elif expired and box.groups and not self._is_read(box, now):
                    # Channels never says that a consumer has ended, and this one may only be busy.
                    self._suspended[channel] = _Suspended(set(box.groups), box.member_until)
                    box.member_until = now
                if box.waiters:
                    continue
                for group in list(box.groups) if now >= box.member_until else ():
                    self._discard(group, channel)
                is_reader = "!" not in channel and self._is_read(box, now)
                if not (box.letters or box.groups or is_reader):
                    del self._boxes[channel]
            # Look only at the first records, so that the many others cost no time.
            while self._suspended and next(iter(self._suspended.values())).until <= now:
                self._suspended.popitem(last=False)
            return lost

    def clear(self) -> None:
        """Forget all messages and groups. Readers go on waiting."""
        with self._lock:
            self._groups.clear()
            self._suspended.clear()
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
