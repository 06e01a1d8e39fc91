"""The rows and events of the local API, and the positions of their fields. Pure.

They are plain tuples and lists, for speed and memory. `manual/local-api.md` describes each field.
"""

from collections.abc import Sequence
from typing import Any

Row = Sequence[Any]
"""An instance or a meta. The fields after `BODY` may be missing."""

NAME = 0  # of the service or the topic
ID = 1
NODE = 2
OVERLAY = 3  # "", or the state of the node: `suspect` or `restarting`
OWNER = 4
BODY = 5
REASON = 6  # of an instance: why it has an overlay
MARK = 6  # of a meta: `PRESENCE`
DATACENTER = 7
REMOTE_NODE = 8  # the packed address and labels of a node in another datacenter

PRESENCE = "presence"

EventRow = Sequence[Any]
"""An event. Only those from the event log have `SEEN_MS`."""

KIND = 0
AT_MS = 1
AFTER = 2  # the row after the change
BEFORE = 3  # the row before the change
CAUSE = 4
ACTOR = 5
TOKEN = 6  # a token, or the number of events since the last token
RESET_NODE = 7  # the node that a `reset` is about; None: all nodes
SEEN_MS = 8


def is_meta(row: Row) -> bool:
    """Return whether this row is of a meta, not of an instance."""
    return len(row) > MARK and row[MARK] == PRESENCE


def with_overlay(row: Row, state: str, reason: str | None) -> Row:
    """Return a row whose node is in this state. For a meta, `reason` is its mark."""
    return (*row[:OVERLAY], state, *row[OWNER:REASON], reason, *row[DATACENTER:])
