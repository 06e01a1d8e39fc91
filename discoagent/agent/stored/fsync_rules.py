"""Which changes get a sync, and which rows the lasting file has.

| change                                                        | sync                      |
| ------------------------------------------------------------- | ------------------------- |
| a static instance; any maintenance; the checks of the node    | before the answer         |
| a traffic rule                                                | before the answer         |
| a lease. A client may change many in turn, so none may wait   | soon afterwards           |
| an instance of a process, a static meta, a renewal, a result  | the next one, if any      |
| a meta of a process or a lease, which its client repeats      | none: it is not in a file |
"""

from enum import IntEnum
from functools import lru_cache

from discoagent.agent.host.credentials import process_of, same_identity, user_owner
from discoagent.agent.stored.node_health import StoredNode
from discoagent.core.entry import CauseWord, Entry, Kind
from discoagent.model.check import of
from discoagent.model.instance import Body, unpack_owner
from discoagent.store.rows import Key, Row, StoredEntry

# The entries that a start restores are in its first file.
EXEMPT_CAUSES = (CauseWord.CHECK, CauseWord.NODE_RETURNED)
_SERVICE, _PRESENCE = Kind.SERVICE, Kind.PRESENCE  # quicker than the enum's attributes


class Need(IntEnum):
    """How soon a change must be synced."""

    NONE = 0
    SOON = 1
    NOW = 2


@lru_cache(maxsize=1024)
def need_by_lifetime(owner: bytes) -> Need:
    """Return how soon a change of an instance with this owner must be synced."""
    if process_of(owner) is not None:
        return Need.NONE
    is_lease = same_identity(owner, user_owner("lease", unpack_owner(owner)))
    return Need.SOON if is_lease else Need.NOW


def need_of(entry: Entry | None) -> Need:
    """Return how soon a change of this entry must be synced."""
    return need_by_lifetime(entry.owner) if entry and entry.kind is _SERVICE else Need.NONE


def is_lasting(row: Row) -> bool:
    """Return whether the lasting file has this row."""
    return row.kind != _PRESENCE or need_by_lifetime(row.owner) is Need.NOW


def node_settings(node: StoredNode) -> object:
    """Return what the node stores, without the results of its checks, for comparison."""
    checks = [(of(it.held), it.private, it.uid, it.file) for it in node.checks.values()]
    return node.maint, checks, node.turn


def overlaid(
    older: dict[Key, StoredEntry], copy: dict[Key, StoredEntry], *, is_partial: bool
) -> dict[Key, StoredEntry]:
    """Return the state from the rows of the database, and those of a lasting file that is ahead.

    A partial file lacks changes that needed no sync. For those the database is the better source.
    """
    if not (is_partial and older):
        return {key: it for key, it in older.items() if not is_lasting(it)} | copy
    rows = {key: it for key, it in older.items() if not _needs_sync(it)}
    for key, row in copy.items():
        if _needs_sync(row):
            former = older.get(key, row)
            is_renewed = former[:6] == row[:6] and (former.deadline_ms or 0) > (
                row.deadline_ms or 0
            )
            rows[key] = former if is_renewed else row
        elif row.kind == _SERVICE and key in rows and _updated_ms(row) > _updated_ms(rows[key]):
            rows[key] = row  # such as the end of a process's maintenance, which was synced
    return rows


def _updated_ms(row: StoredEntry) -> int:
    return Body.unpack(row.body).updated_ms


def _needs_sync(row: StoredEntry) -> bool:
    return row.kind == Kind.MEMBER or (row.kind == _SERVICE and process_of(row.owner) is None)
