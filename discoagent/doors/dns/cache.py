"""The answers that the DNS door gives again. Pure, but for the random order."""

from collections.abc import Callable, Mapping
from random import random
from typing import NamedTuple

from discoagent.doors.dns.hosts import Hosts, Version

CACHED_BYTES_MAX = 2 << 20
CACHED_OVERHEAD = 600  # bytes that a question takes beside its own and those of its answer
RECORD_OVERHEAD = 64  # the same for each record
PATIENCE = 8  # a full cache is emptied when it has refused so many times its size

POINTER, POINTER_MAX = 0xC000, 0x3FFF  # the flags of a compression pointer, and its largest offset
ID_BYTES = 2
TARGET_OFFSET = 18  # within an SRV record

Asked = tuple[bytes, bool]
"""A query without its id, and whether it came by loopback."""


class Answer(NamedTuple):
    """An answer without its id, in parts. The `records` may come in any order.

    `glue` maps SRV records to the address records of their targets, without the owner names.
    """

    head: bytes
    records: list[bytes]
    glue: Mapping[bytes, bytes]
    tail: bytes

    def reordered(self) -> bytes:
        """Return the answer with a new random first and second record.

        These are two steps of a Fisher-Yates shuffle; a whole one would slow down each query.
        They work in place, so the other records mix over successive queries.
        """
        head, records, glue, tail = self
        if (count := len(records)) > 1:
            first, second = int(random() * count), 1 + int(random() * (count - 1))  # noqa: S311
            records[0], records[first] = records[first], records[0]
            records[1], records[second] = records[second], records[1]
        parts = [head, *records]
        if glue:
            pointer = POINTER + ID_BYTES + len(head) + TARGET_OFFSET
            for record in records:
                if record in glue:
                    parts += pointer.to_bytes(2), glue[record]
                pointer += len(record)
        return b"".join(parts) + tail


class _Held(NamedTuple):
    version: Version
    size: int
    answer: Answer
    service: str
    found: bool


class AnswerCache:
    """The answer to each query, as long as its service is unchanged.

    A full cache keeps what it has for a while. If it made room at once, then among too many
    questions none would stay until it is asked again.
    """

    def __init__(self, count: Callable[[str, bool], None]) -> None:
        """`count` gets the service of each answer that is given again, and whether it has hosts."""
        self._count = count
        self._answers: dict[Asked, _Held] = {}
        self._bytes = self._refused = 0

    def get(self, query: Asked) -> bytes | None:
        """Return the answer in a new order, or None if there is no current one."""
        held = self._answers.get(query)
        if held is None or not held.version.current:
            return None
        self._count(held.service, held.found)
        return held.answer.reordered()

    def add(self, query: Asked, hosts: Hosts, answer: Answer) -> None:
        """Keep an answer with these hosts if they have a version, and there is room for it."""
        if hosts.version is None or hosts.service is None:
            return
        if (held := self._answers.pop(query, None)) is not None:
            self._bytes -= held.size
        records = (*answer.records, *answer.glue.values())
        size = sum(map(len, (query[0], answer.head, *records, answer.tail)))
        size += CACHED_OVERHEAD + RECORD_OVERHEAD * len(records)
        if self._bytes + size <= CACHED_BYTES_MAX:
            self._answers[query] = _Held(
                hosts.version, size, answer, hosts.service, hosts.has_instances
            )
            self._bytes += size
            return
        self._refused += size
        if self._refused > PATIENCE * CACHED_BYTES_MAX:
            self._answers.clear()
            self._bytes = self._refused = 0
