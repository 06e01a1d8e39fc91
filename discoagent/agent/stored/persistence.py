"""Persistence: a change is durable before it is acknowledged or pushed.

The store's ledger or its file has each change before an answer or a push mentions it. So after any
restart, an ended registration does not return, and an acknowledged one is not lost.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable

from discoagent.agent.host import credentials
from discoagent.agent.lifetimes import Lifetimes
from discoagent.agent.stored import rows as stored_checks
from discoagent.agent.stored.local_state import LocalState
from discoagent.agent.stored.node_health import NODE_KEY, as_stored
from discoagent.core.chain import MEMBER_KEY, Chain
from discoagent.core.digest import name_hash
from discoagent.core.effects import EntryEvent, NodeState
from discoagent.core.entry import Entry, Key, Kind
from discoagent.core.peer import PRESENT
from discoagent.core.replica import MemberView
from discoagent.store.rows import PEERS_KEPT, KnownPeer, StoredEntry
from discoagent.store.store import Store
from discoagent.system.troubles import Troubles

WRITE_AFTER = 0.1  # seconds from a change to its transaction, which includes later changes
PATIENCE = 0.25  # seconds; then answers are sent even if the disk has not finished
TOMBSTONE = (Kind.MEMBER, "tombstone")  # kind and name of such a row, which no entry can have


class Persistence:
    """Passes this node's changes to the store, and delays the answers that depend on them."""

    def __init__(
        self,
        *,
        store: Store,
        lifetimes: Lifetimes,
        local_state: LocalState,
        own: Chain,
        loop: asyncio.AbstractEventLoop,
        wall_ms: Callable[[], int],
    ) -> None:
        """`own` are this node's entries, `lifetimes` the processes and leases they depend on."""
        self._store = store
        self._lifetimes = lifetimes
        self._local_state = local_state
        self._own = own
        self._find = own.get
        self._loop = loop
        self._wall_ms = wall_ms
        self._changed: dict[Key, StoredEntry | Entry | None] = {}
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()
        self._impatience: asyncio.TimerHandle | None = None
        self._writing: asyncio.TimerHandle | None = None
        self._over = False
        self._marked = 0  # the clock that the stored entries belong to
        self._incomplete_until = 0
        self._slow = Troubles("disk")

    def begin(self, incomplete_until: int) -> StoredEntry:
        """Return the first mark of this incarnation; see `mark` for the argument."""
        self._incomplete_until = incomplete_until
        return self._mark()

    def await_clients(self, incomplete_until: int) -> None:
        """Store that entries may be missing until this time; 0: the next start finds them all."""
        if incomplete_until != self._incomplete_until and not self._over:
            self._incomplete_until = incomplete_until
            self.write_ahead()
            self._keep({MEMBER_KEY: mark(self._marked)})

    def _mark(self) -> StoredEntry:
        self._marked = self._own.clock
        return mark(self._marked, self._incomplete_until)

    def note(self, event: EntryEvent) -> None:
        """Record a change of one of this node's entries."""
        if self._over:
            return
        if event.entry is not None:
            self._changed[event.entry.key] = event.entry
        elif event.before is not None:
            self._changed[event.before.key] = None

    def when_durable(self, work: Callable[[], None]) -> None:
        """Call `work` once all recorded changes survive a kill of the agent: usually at once."""
        number = self.write_ahead()
        if not number and not self._waiting:
            work()
            return
        self._waiting.append((number or self._waiting[-1][0], work))
        if self._impatience is None:
            self._impatience = self._loop.call_later(PATIENCE, self._give_up)

    def written(self, number: int) -> None:
        """Run the work that waited for this number, because its changes are in the file."""
        while self._waiting and self._waiting[0][0] <= number:
            self._waiting.popleft()[1]()
        if not self._waiting and self._impatience is not None:
            self._impatience.cancel()
            self._impatience = None

    def release(self) -> None:
        """Pass all changes on, and run the waiting work without waiting for the disk."""
        self.write_ahead()
        self._hand_over()
        if self._waiting:
            self.written(self._waiting[-1][0])

    def close(self) -> None:
        """Release everything, at the end of the incarnation."""
        self.release()
        self._slow.clear()

    def know(self, members: Iterable[MemberView], own: str, awaited: Iterable[KnownPeer]) -> None:
        """Store the endpoints of the peers, so that the next start finds them without a seed.

        It waits for those that were stored last, so the ones that are `awaited` now are among them.
        """
        views = [view for view in members if view.replica.node != own]
        gone = [view.endpoint for view in views if view.state is NodeState.LEFT]
        self._store.know_peers(self.present(views, awaited), gone)

    def present(self, peers: Iterable[MemberView], awaited: Iterable[KnownPeer]) -> list[KnownPeer]:
        """Return the endpoints of the peers that are present or awaited, as of now."""
        at = self._wall_ms()
        there = [
            KnownPeer(view.endpoint, view.replica.node, at)
            for view in peers
            if view.state in PRESENT
        ]
        there += (peer._replace(seen_ms=at) for peer in awaited)
        return there[:PEERS_KEPT]

    def rows(self, entries: Iterable[Entry]) -> list[StoredEntry]:
        """Return the rows of these entries for the store, with the clock that they belong to."""
        shown = (self._row(entry) for entry in entries if entry.shown)
        node = [self._local_state.node.row()] if self._local_state.node.used else []
        return [self._mark(), *node, *shown, *map(_tombstone, self._local_state.tombstones)]

    def rewrite(self, entries: Iterable[Entry]) -> None:
        """Pass all entries to the store, because it could not be written for a while."""
        self._changed.clear()
        self._store.replace_entries(self.rows(entries))

    def leave(self, entries: Iterable[Entry]) -> None:
        """Store only what outlasts all processes and leases; ignore later changes."""
        self._over = True
        self._changed.clear()
        rows = self.rows(entries)
        lasting = (TOMBSTONE, NODE_KEY[:2])
        self._store.replace_entries(it for it in rows if _is_static(it) or it[:2] in lasting)

    def write_ahead(self) -> int:
        """Make the recorded changes survive a kill; return 0, or the number that must be written.

        In any case they are written to the file soon.
        """
        changed, lifetimes, local_state = self._changed, self._lifetimes, self._local_state
        private, given = local_state.private, local_state.given
        for without_event in (lifetimes.leases.renewed, private.changed, given.changed):
            while without_event and not self._over:
                key = without_event.pop()
                changed.setdefault(key, self._find(key))
        node = local_state.node
        if changed or ((node.changed or local_state.tombstones.changed) and not self._over):
            rows, self._changed = changed, {}
            with_address = given.keys.intersection(rows)
            special = {*lifetimes.leased_or_wrapped(rows), *private.among(rows), *with_address}
            special.update(key for key, it in rows.items() if it and stored_checks.may_differ(it))
            for key in list(rows) if node.checks else special:
                entry = self._find(key)
                if entry is not None:
                    rows[key] = self._row(entry)
            if node.changed:
                rows[NODE_KEY], node.changed = node.row(), False
            rows[MEMBER_KEY] = self._mark()
            self._keep(rows)
        number = self._store.write_ahead()
        if self._store.behind and self._writing is None:
            self._writing = self._loop.call_later(WRITE_AFTER, self._hand_over)
        return number

    def _keep(self, rows: dict[Key, StoredEntry | Entry | None]) -> None:
        """Pass rows to the store, together with the tombstones of their removals."""
        tombstones = self._local_state.tombstones
        for name in tombstones.changed:
            rows[*TOMBSTONE, name] = _tombstone(name) if name in tombstones else None
        tombstones.changed.clear()
        self._store.keep(rows, len(self._own) + len(tombstones))

    def _hand_over(self) -> None:
        if self._writing is not None:
            self._writing.cancel()
            self._writing = None
        self._store.hand_over()

    def _row(self, entry: Entry) -> StoredEntry:
        row = stored_checks.to_store(self._row_with_lifetime(entry))
        if self._local_state.node.checks and entry.kind is Kind.SERVICE:
            row = row._replace(body=as_stored(row.body))
        if entry.key in self._local_state.given.keys:
            row = row._replace(address_given=True)
        private = self._local_state.private.get(entry.key)
        return row._replace(private=private) if private else row

    def _row_with_lifetime(self, entry: Entry) -> StoredEntry:
        assert isinstance(entry.body, bytes)
        key = entry.key
        lease = self._lifetimes.leases.get(key)
        if lease is not None:
            return StoredEntry(
                int(entry.kind),
                entry.name,
                entry.id,
                entry.owner,
                entry.body,
                round(lease.ttl * 1000),
                self._on_the_wall(lease.deadline),
                uptime_ms=round(lease.deadline * 1000),
                boot=boot_of(self._own),
            )
        wrapper = self._lifetimes.wrapper_of(key)
        if wrapper is None:
            return StoredEntry(int(entry.kind), entry.name, entry.id, entry.owner, entry.body)
        return StoredEntry(
            int(entry.kind),
            entry.name,
            entry.id,
            entry.owner,
            entry.body,
            wrapper_pid=wrapper.facts.pid,
            wrapper_start=wrapper.facts.start,
        )

    def _on_the_wall(self, deadline: float) -> int:
        return self._wall_ms() + round((deadline - self._loop.time()) * 1000)

    def _give_up(self) -> None:
        self._impatience = None
        self._slow.report(
            None,
            f"the state directory is slow (> {PATIENCE:g} s): answering before changes are durable",
            "take load off its disk, or set `state_dir` to a faster one",
        )
        self.release()


def _tombstone(name: str) -> StoredEntry:
    return StoredEntry(*TOMBSTONE, name, b"", b"")


def _is_static(row: StoredEntry) -> bool:
    shown = row.kind != Kind.MEMBER
    return shown and row.ttl_ms is None and credentials.process_of(row.owner) is None


def boot_of(own: Chain) -> int:
    """Return a hash that identifies this boot of the host."""
    assert own.record is not None
    return name_hash(own.record.boot)


def mark(clock: int, incomplete_until: int = 0) -> StoredEntry:
    """Return the row that stands for the member record: the clock that the entries belong to.

    `incomplete_until`: the state was lost, and clients may still register again until this time,
    in milliseconds since the epoch. It takes the place of an owner.
    """
    until = incomplete_until.to_bytes(8, "big") if incomplete_until else b""
    return StoredEntry(*MEMBER_KEY, until, clock.to_bytes(8, "big"), address_given=False)


def incomplete_until(rows: Iterable[StoredEntry]) -> int:
    """Return the time that was stored with `mark`; 0 if the entries are complete."""
    return next((int.from_bytes(row.owner, "big") for row in rows if row.key == MEMBER_KEY), 0)


def marks_given_addresses(rows: Iterable[StoredEntry]) -> bool:
    """Return whether the rows say which addresses were given; up to 0.2.0 they do not."""
    return any(row.address_given is False for row in rows if row.key == MEMBER_KEY)


def clock_of(rows: Iterable[StoredEntry]) -> int | None:
    """Return the clock that stored entries belong to; None if it was not stored."""
    marks = (row.body for row in rows if row.key == MEMBER_KEY)
    return next((int.from_bytes(body, "big") for body in marks), None)
