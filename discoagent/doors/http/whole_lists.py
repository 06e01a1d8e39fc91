"""The JSON of lists of all instances, kept by service, so that a repeated list costs little.

A text depends on the row of its instance alone, and is used only for an equal row. So nothing has
to tell this module of a change. The texts are made from the rows, because all instances would
displace everything else from the follower's cache.
"""

import asyncio
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from discoagent.client.watching.rows import key_of
from discoagent.doors.follower import Follower
from discoagent.doors.http.answers import array, in_turns
from discoagent.model.instance import Instance
from discoagent.model.rows import Row
from discoagent.system.memory import return_free_memory

LISTS_BYTES_MAX = 32 * 1024 * 1024  # of the texts of all lists
LISTS_SECONDS = 120.0  # for which a list is kept after it was last asked for
_RETURNED_BYTES_MIN = 1024 * 1024  # returning memory loads a library of about this size
_OVERHEAD_BYTES = 80  # of a text: the header of its object, and its place in a dict and a list

Encode = Callable[[Instance], bytes]
"""Returns the JSON of an instance in a list; an empty text leaves it out."""


class _Service(NamedTuple):
    """The texts of a service."""

    rows: list[Row]  # in the follower's order, in which they are quickly compared
    texts: dict[Row, bytes]  # in the order of the answer
    size: int


_NOTHING = _Service([], {}, 0)


class WholeLists:
    """The lists of a door, which share one limit of bytes."""

    def __init__(self, follower: Follower) -> None:
        self.follower = follower
        self.size = 0
        """The bytes that all lists keep."""


class WholeList:
    """One kind of list, with all instances of the own datacenter."""

    def __init__(self, lists: WholeLists, encode: Encode) -> None:
        """`encode` must read nothing but the instance."""
        self._lists, self._encode = lists, encode
        self._kept: dict[str, _Service] = {}
        self._making = asyncio.Lock()  # so that queries which wake together make a text once
        self._expiry: asyncio.TimerHandle | None = None

    async def array(self, before: Iterable[bytes] = ()) -> bytes:
        """Return the list as a JSON array. `before`: the JSON of elements that come first."""
        texts = list(before)
        async with self._making:
            if self._expiry is not None:
                self._expiry.cancel()
            try:
                async for part in in_turns(self._parts(self._lists.follower.shown_rows())):
                    texts += filter(None, part)
            finally:
                self._expiry = asyncio.get_running_loop().call_later(LISTS_SECONDS, self._expire)
        return array(texts)

    def _parts(self, shown: Mapping[str, list[Row]]) -> Iterator[Iterable[bytes]]:
        """Yield the texts in parts, between which other tasks may run."""
        for name in self._kept.keys() - shown.keys():
            self._drop(name)
        for name, rows in shown.items():
            kept = self._kept.get(name, _NOTHING)
            if kept.rows == rows:
                yield kept.texts.values()
            else:
                self._keep(name, (yield from self._remake(rows, kept.texts)))

    def _remake(
        self, rows: list[Row], known: Mapping[Row, bytes]
    ) -> Generator[Sequence[bytes], None, _Service]:
        """Yield each text of a service, and return them all. Only new rows are encoded."""
        texts = {}
        for row in sorted(rows, key=key_of):
            text = known.get(row)
            texts[row] = text = self._encode(Instance.from_row(row)) if text is None else text
            yield (text,)
        return _Service(rows, texts, sum(map(len, texts.values())) + len(rows) * _OVERHEAD_BYTES)

    def _keep(self, name: str, service: _Service) -> None:
        """Keep a service if it fits. Displacing others would leave none for the next answer."""
        self._drop(name)
        if self._lists.size + service.size <= LISTS_BYTES_MAX:
            self._kept[name] = service
            self._lists.size += service.size

    def _drop(self, name: str) -> None:
        self._lists.size -= self._kept.pop(name, _NOTHING).size

    def _expire(self) -> None:
        freed = sum(it.size for it in self._kept.values())
        self._lists.size -= freed
        self._kept = {}
        if freed >= _RETURNED_BYTES_MIN:
            return_free_memory()
