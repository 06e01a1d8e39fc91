"""Events in the format of the local API: packed rows."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgpack

from discoagent.agent.local_api.queries import Scope
from discoagent.agent.local_api.rows import RowFormat
from discoagent.api import protocol
from discoagent.core.replica import Shown
from discoagent.model.rows import AFTER, BEFORE, NAME
from discoagent.store.rows import LoggedEvent

Present = Callable[[Scope], Iterable[Shown | None]]
"""The visible entries of a scope; None means that other requests should get a turn."""
BREATH = b""  # in place of an event: other connections should get a turn


def event(rows: RowFormat, logged: LoggedEvent, token: str | int | None) -> bytes:
    """Pack a change."""
    return protocol.packed((*_change(rows, logged), token, None))


def recorded(rows: RowFormat, logged: LoggedEvent) -> tuple[Any, ...]:
    """Return a change from the event log, with the time at which it was observed."""
    return (*_change(rows, logged), None, None, logged.seen_ms)


def _change(rows: RowFormat, logged: LoggedEvent) -> tuple[Any, ...]:
    change = logged.event
    return (
        change.kind.value,
        logged.at_ms,
        rows.of(change.node, change.entry) if change.entry else None,
        rows.of(change.node, change.before) if change.before else None,
        change.cause.word,
        change.cause.actor,
    )


def name_in(packed: bytes) -> str | None:
    """Return the service or topic of a packed event; None for a mark, and for BREATH."""
    if packed == BREATH:
        return None
    fields = msgpack.unpackb(packed)
    row = fields[AFTER] or fields[BEFORE]
    return None if row is None else str(row[NAME])


def mark(kind: str, at: int, token: str | None, node: str | None = None) -> bytes:
    """Pack a `reset`, of one node or all, or a `synced`."""
    return protocol.packed((kind, at, None, None, None, b"", token, node))


def entries(
    rows: RowFormat, kind: str, at: int, shown: Iterable[Shown | None], token: str | None
) -> Iterator[bytes]:
    """Pack entries as events of this kind."""
    for each in shown:
        if each is None:
            yield BREATH
        else:
            row = rows.of(each.node, each.entry)
            yield protocol.packed((kind, at, row, None, None, b"", token, None))


def present(
    rows: RowFormat,
    shown: Iterable[Shown | None],
    *,
    at: int,
    token: str | None,
    lost: str | None,
    reset: bool,
) -> Iterator[bytes]:
    """Yield all current entries. `token` comes with the last event; until then it is `lost`."""
    if reset:
        yield mark("reset", at, lost)
    yield from entries(rows, "added", at, shown, lost)
    yield mark("synced", at, token)
