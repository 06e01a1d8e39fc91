"""The services or the checks of one node, as a JSON object by their ids.

A node may have more instances than the follower's cache holds. So each route keeps the texts of its
last answer by row, and no unpacked instance: thousands of those would cause long collections.
"""

import asyncio
import json
from collections.abc import Callable, Hashable, Iterable

from discoagent.consul import filters
from discoagent.doors.http.answers import dump
from discoagent.doors.http.consul.lists import service_of
from discoagent.doors.http.consul.shared_ids import Claims, claims_of, rank
from discoagent.doors.http.consul.source import Source
from discoagent.doors.http.whole_lists import LISTS_SECONDS
from discoagent.model.instance import Instance, Json, row_of
from discoagent.model.rows import Row
from discoagent.system.slices import in_slices

type Texts = tuple[Claims, tuple[tuple[bytes, bytes], ...]]  # the JSON of ids, and of their values


def texts_of(claims: Claims, key: str, values: Iterable[Json]) -> Texts:
    """Encode values that have their id under this key."""
    return claims, tuple((dump(it[key]), dump(it)) for it in values)


class LastList[T]:
    """What was made of each instance of the last list, for as long as lists are asked for."""

    def __init__(self) -> None:
        self._known: dict[tuple[Row, Hashable], T] = {}
        self._expiry: asyncio.TimerHandle | None = None

    async def of(
        self,
        instances: Iterable[Instance],
        make: Callable[[Instance], T],
        version: Callable[[Instance], Hashable] = lambda _: None,
    ) -> list[tuple[Row, T]]:
        """Return each row with its value. `version` has all that `make` reads beside the row."""
        known, made = self._known, dict[tuple[Row, Hashable], T]()
        async for it in in_slices(instances):
            key = tuple(row_of(it)), version(it)  # that of another datacenter is a list
            made[key] = known[key] if key in known else make(it)
        self._known = made
        if self._expiry is not None:
            self._expiry.cancel()
        self._expiry = asyncio.get_running_loop().call_later(LISTS_SECONDS, self._expire)
        return [(row, value) for (row, _), value in made.items()]

    def _expire(self) -> None:
        self._known = {}


async def service_texts(
    last: LastList[Texts],
    source: Source,
    instances: Iterable[Instance],
    shown: Callable[[Instance], Instance] = lambda it: it,
) -> list[Texts]:
    """Return the instances as services of Consul."""
    found = await last.of(
        instances,
        lambda it: texts_of(claims_of(it), "ID", [service_of(source, shown(it))]),
        lambda it: source.service_index(it.service),
    )
    return [texts for _, texts in found]


async def by_id(asker: str | None, found: Iterable[Texts], fits: filters.Test | None) -> bytes:
    """Return the values that fit. An id that several share has the one that the asker means."""
    meant: dict[bytes, tuple[Claims, bytes]] = {}
    async for claims, texts in in_slices(found):
        for key, text in texts:
            if key not in meant or rank(asker, claims) <= rank(asker, meant[key][0]):
                meant[key] = claims, text
    pairs = in_slices(meant.items())
    kept = [key + b":" + it async for key, (_, it) in pairs if not fits or fits(json.loads(it))]
    return b"{%b}" % b",".join(kept)
