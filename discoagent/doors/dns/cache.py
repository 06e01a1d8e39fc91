"""The answers that the DNS door gives again. Pure, but for the random choice."""

import random
from typing import NamedTuple

from discoagent.doors.dns.hosts import Version

CACHED_ANSWERS = 8  # to one question
CACHED_BYTES_MAX = 2 << 20
CACHED_OVERHEAD = 600  # bytes that a question takes beside its own and those of its answers
PATIENCE = 8  # a full cache is emptied when it has refused so many times its size

Asked = tuple[bytes, bool]
"""A query without its id, and whether it came by loopback."""


class _Answers(NamedTuple):
    version: Version
    size: int
    orders: list[bytes]


class AnswerCache:
    """Eight answers to each query, in different orders, as long as their service is unchanged.

    A full cache keeps what it has for a while. If it made room at once, then among too many
    questions none would stay until it has all its answers.
    """

    def __init__(self) -> None:
        self._answers: dict[Asked, _Answers] = {}
        self._bytes = self._refused = 0

    def get(self, query: Asked) -> bytes | None:
        """Return one of the answers, or None if some are missing."""
        held = self._answers.get(query)
        if held is None or not held.version.current or len(held.orders) < CACHED_ANSWERS:
            return None
        return random.choice(held.orders)  # noqa: S311 - it spreads load

    def add(self, query: Asked, version: Version, answer: bytes) -> None:
        """Add another answer. The first one reserves the room for all."""
        held = self._answers.get(query)
        if held is not None:
            if held.version is version:
                held.orders.append(answer)
                return
            self._bytes -= self._answers.pop(query).size
        size = len(query[0]) + CACHED_ANSWERS * len(answer) + CACHED_OVERHEAD
        if self._bytes + size <= CACHED_BYTES_MAX:
            self._answers[query] = _Answers(version, size, [answer])
            self._bytes += size
            return
        self._refused += size // CACHED_ANSWERS
        if self._refused > PATIENCE * CACHED_BYTES_MAX:
            self._answers.clear()
            self._bytes = self._refused = 0
