"""The interim: the time in which an agent serves without its stored state, which it cannot read.

The requests of that time are recorded here. `recovery/merging.py` applies them to that state.
"""

from collections.abc import Callable
from typing import Any

from discoagent.agent.host.credentials import same_identity
from discoagent.core.effects import EntryEvent
from discoagent.core.entry import CauseWord, Entry, Key, Kind, ReplicaId
from discoagent.errors import DiscoError
from discoagent.model.instance import DRAINING, MAINT, Body, Mode, is_of_a_file
from discoagent.model.presence import MetaBody

REMEMBERED_MAX = 100_000  # ended entries, and as many requests for modes; the oldest are forgotten

_REQUESTS = (CauseWord.UPDATED, CauseWord.REPLACED)


class Interim:
    """The explicit requests so far. It lasts over the incarnations of one process."""

    def __init__(self, unreadable: Callable[[], str | None]) -> None:
        """`unreadable` returns the file and the cause; None if the state is only missing."""
        self._unreadable = unreadable
        self.changed: dict[Key, bool] = {}  # of present entries; True: registered in the interim
        self._ended: dict[Key, bytes | None] = {}  # the owner whose entry has ended; None: any
        # By instance (None: all) and state: the number of the last request, and its mode.
        self._modes: dict[tuple[Key | None, str], tuple[int, Mode | None]] = {}
        self._requests = 0
        self.has_node_maint = False  # it was set or ended
        self.node_checks: set[str] = set()  # the ids of those that were added or removed

    def refuse_unknown(self, what: str, field: str) -> None:
        """Raise DiscoError if something that is not there may be in the unread state."""
        if (cause := self._unreadable()) is not None:
            text = f"{field}: {what} may be in this agent's stored state, but {cause}"
            raise DiscoError(f"{text}; try again when it can", kind="storage", field=field)

    def note(self, own: ReplicaId, events: list[EntryEvent]) -> None:
        """Record the changes of this node's entries that clients have requested, and each end."""
        for event in (it for it in events if it.node == own.node):
            entry, before = event.entry, event.before
            if entry is None:
                assert before is not None
                self._note_end(before, event.cause.word)
            elif entry.kind is Kind.MEMBER or is_of_a_file(entry.owner):
                continue
            elif before is None and ref_of(entry)[0] == own.incarnation:
                self.note_registration(entry.key)
            elif event.cause.word in _REQUESTS and event.cause.actor:
                self.changed.setdefault(entry.key, False)

    def note_registration(self, key: Key) -> None:
        """Record a registration that is no repetition."""
        self.changed[key] = True

    def _note_end(self, entry: Entry, word: str) -> None:
        is_new = self.changed.pop(entry.key, None)
        if is_new and entry.kind is Kind.PRESENCE:  # its key is unique, so no stored one has it
            return
        is_explicit = is_new is not None or word == CauseWord.DEREGISTERED
        if self._ended.get(entry.key, b"") is not None:
            self._ended[entry.key] = None if is_explicit else entry.owner
        _limit(self._ended)

    def note_mode(self, key: Key | None, state: str, mode: Mode | None) -> None:
        """Record a request that sets or ends `maint` or `draining`; None: of all instances."""
        self._requests += 1
        self._modes.pop((key, state), None)
        self._modes[key, state] = self._requests, mode
        _limit(self._modes)

    def has_ended(self, entry: Entry) -> bool:
        """Return whether a stored entry has ended in the interim."""
        if entry.key not in self._ended:
            return False
        owner = self._ended[entry.key]
        return owner is None or same_identity(owner, entry.owner)

    def mode(self, key: Key, mode: Mode | None) -> Mode | None:
        """Apply the requests of the interim to a stored mode, in their order."""
        requests = (
            (*self._modes[whose, state], state)
            for whose in (key, None)
            for state in (MAINT, DRAINING)
            if (whose, state) in self._modes
        )
        for _, wanted, state in sorted(requests):
            if state == MAINT or mode is None or mode.state != MAINT:
                mode = wanted
        return mode


def ref_of(entry: Entry) -> tuple[int, int]:
    """Return the ref of an instance or a meta."""
    assert isinstance(entry.body, bytes)
    return (Body if entry.kind is Kind.SERVICE else MetaBody).unpack(entry.body).ref


def _limit(table: dict[Any, Any]) -> None:
    """Forget the older half of a full table."""
    if len(table) > REMEMBERED_MAX:
        for key in list(table)[: REMEMBERED_MAX // 2]:
            del table[key]
