"""A client's watch of another datacenter. It outlives restarts of its agent."""

from dataclasses import dataclass, field
from typing import NamedTuple

from discoagent.core.effects import EntryEvent, EventKind
from discoagent.core.entry import UNKNOWN, Entry
from discoagent.datacenters.messages import Position, SliceKey, ViewKey
from discoagent.datacenters.view import View

Place = tuple[str, str, str]
"""The name, id and node of an entry."""
Rows = dict[Place, Entry]


class Checked(NamedTuple):
    """A slice at its last check."""

    position: Position
    entries: dict[str, Entry]


@dataclass(slots=True, eq=False)
class Watch:
    """`rows` are the result of its `events`. It is `live` while an agent sends it events.

    `view` is pinned in the present run of its agent, since `opened`. The rest is for the checks.
    A `busy` view has more changes than its share of the link, so it may be stale or hidden.
    """

    key: ViewKey
    view: View | None = None
    opened: float = 0.0
    busy: bool = False
    live: bool = False
    synced: bool = False  # it has had a snapshot, so the next one continues it
    rows: Rows = field(default_factory=dict)
    events: list[EntryEvent] = field(default_factory=list)
    # The registrations that it saw end, with the view that removed each; None: a snapshot did.
    buried: dict[int, View | None] = field(default_factory=dict)
    checked: dict[SliceKey, Checked] = field(default_factory=dict)
    checked_at: int = -1  # the number of the view's last step
    behind: dict[tuple[Place, Entry | None], float] = field(default_factory=dict)  # since when

    def __str__(self) -> str:
        return f"{self.key.kind.name.lower()} {self.key.name or '*'} of {self.key.datacenter}"

    @property
    def shown(self) -> list[str]:
        """The rows as `service/id@node`, sorted."""
        return [f"{name}/{instance}@{node}" for name, instance, node in sorted(self.rows)]

    def differences(self, rows: Rows) -> list[EntryEvent]:
        """Return the events that a client derives from a snapshot."""
        events = []
        for place in sorted(rows.keys() | self.rows.keys()):
            entry, before = rows.get(place), self.rows.get(place)
            if entry != before:
                kind = EventKind.UPDATED if before else EventKind.ADDED
                kind = kind if entry else EventKind.REMOVED
                events.append(EntryEvent(kind, place[2], entry, before, UNKNOWN))
        return events


def rows_of(view: View) -> Rows:
    """Return what a query of a view lists."""
    return {
        (name, instance, node): entry
        for (name, node), it in view.slices.items()
        for instance, entry in it.entries.items()
    }
