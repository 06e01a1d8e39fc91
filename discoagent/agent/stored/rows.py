"""The stored form of `grpc` checks. Pure.

An agent up to 0.2.0 cannot run with a kind of check that it does not know. So the store has a `tcp`
check of the same port, with the true target in a further key, which such an agent ignores.
"""

from collections.abc import Callable

from discoagent.core.entry import Entry, Kind
from discoagent.model.check import Json, of
from discoagent.model.instance import Body
from discoagent.store.rows import StoredEntry

GRPC = "grpc"
_PACKED = b"\xa4grpc"  # as a kind or a key; it spares other bodies the unpacking


def may_differ(entry: Entry | StoredEntry) -> bool:
    """Return False if an entry has the same body in the store and in the cluster."""
    return entry.kind == Kind.SERVICE and isinstance(entry.body, bytes) and _PACKED in entry.body


def to_store(row: StoredEntry) -> StoredEntry:
    """Return a row as it is stored."""
    return _converted(row, _as_tcp)


def from_store(row: StoredEntry) -> StoredEntry:
    """Return a stored row with the body of its entry."""
    return _converted(row, _as_grpc)


def _converted(row: StoredEntry, convert: Callable[[Json], Json]) -> StoredEntry:
    if not may_differ(row):
        return row
    body = Body.unpack(row.body)
    checks = tuple(map(convert, body.checks))
    return row if checks == body.checks else row._replace(body=body._replace(checks=checks).pack())


def _as_tcp(check: Json) -> Json:
    if check["kind"] != GRPC:
        return check
    return check | {"kind": "tcp", "target": of(check).host_port, GRPC: check["target"]}


def _as_grpc(check: Json) -> Json:
    if GRPC not in check:
        return check
    restored = check | {"kind": GRPC, "target": check[GRPC]}
    del restored[GRPC]
    return restored
