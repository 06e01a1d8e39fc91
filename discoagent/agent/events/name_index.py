"""Tells which parts of this incarnation's event log may concern a service or an id. Pure.

The log is divided into blocks, and each block has a short hash of each name in it. So the index
takes at most 8 bytes an event, however many names come and go.
"""

from array import array
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from discoagent.core.entry import Kind
from discoagent.store.rows import LoggedEvent

BLOCK_EVENTS = 200  # of instances
BLOCKS_KEPT = 1_000  # older events are searched without the index


class Block(NamedTuple):
    """The events after the number `after` and up to `upto`."""

    after: int
    upto: int
    hashes: bytes


class NameIndex:
    """Divides the events into blocks as they are written."""

    def __init__(self) -> None:
        self.blocks: deque[Block] = deque(maxlen=BLOCKS_KEPT)
        self._names: set[str] = set()  # of the events after the last block
        self._events = 0

    def add(self, events: Iterable[LoggedEvent]) -> None:
        """Add the next events. None may be left out."""
        for logged in events:
            entry = logged.event.entry or logged.event.before
            if entry is None or entry.kind is not Kind.SERVICE:
                continue
            self._names.add(entry.name)
            self._names.add(entry.id)
            self._events += 1
            if self._events == BLOCK_EVENTS:
                after = self.blocks[-1].upto if self.blocks else 0
                self.blocks.append(Block(after, logged.number, _hashes(self._names)))
                self._names, self._events = set(), 0


def ranges_with(
    names: Collection[str], blocks: Sequence[Block], after: int, upto: int
) -> Iterator[tuple[int, int]]:
    """Yield (after, upto) of the parts of a range whose events may have all of these names."""
    wanted = [_hashes([it]) for it in names]
    for block in blocks:
        overlaps = block.upto > after and block.after < upto
        if overlaps and not all(it in block.hashes for it in wanted):
            if after < block.after:
                yield after, block.after
            after = block.upto
    if after < upto:
        yield after, upto


def _hashes(names: Iterable[str]) -> bytes:
    return array("I", [hash(it) & 0xFFFF_FFFF for it in names]).tobytes()
