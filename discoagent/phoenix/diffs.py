"""The changes of a topic since its last diff, and their net effect for each subscriber. Pure."""

from collections.abc import Iterable, Iterator

from discoagent.phoenix.state import EncodedMeta, presences

PENDING_BYTES_MAX = 512 * 1024  # a diff must fit into an outbox
MERGE_STEPS_MAX = 50_000  # each newcomer needs its own merge, and merging blocks the event loop


class PendingDiff[S]:
    """A log of unsent changes. In a change, `old` is None for a join and `new` for a leave.

    A newcomer is a subscriber whose state already includes the start of the log. It cannot share
    the others' diff, which omits a meta that joined before its state and left after it.
    """

    def __init__(self) -> None:
        self._changes: list[tuple[EncodedMeta | None, EncodedMeta | None]] = []
        self._newcomers: dict[S, int] = {}  # the index of the first change that each one lacks
        self._refs: set[str] = set()  # of all versions in the log
        self._arrivals: set[str] = set()  # the current refs of metas that joined within the log
        self._bytes = self._merge_steps = 0

    @property
    def is_full(self) -> bool:
        """True if the diff must be sent before it grows further."""
        return self._bytes > PENDING_BYTES_MAX or self._merge_steps > MERGE_STEPS_MAX

    @property
    def has_arrivals(self) -> bool:
        """True if the diff has a new meta, and not only updates and leaves."""
        return bool(self._arrivals)

    def would_merge(self, old: EncodedMeta | None, new: EncodedMeta | None) -> bool:
        """Return whether this change would hide a pending change of the same meta."""
        return any(it is not None and it.ref in self._refs for it in (old, new))

    def add(self, old: EncodedMeta | None, new: EncodedMeta | None) -> None:
        """Append a change."""
        self._changes.append((old, new))
        self._merge_steps += len(self._newcomers)
        is_arrival = old is None or old.ref in self._arrivals
        if old is not None:
            self._arrivals.discard(old.ref)
            if old.ref not in self._refs:
                self._count(old)
        if new is not None:
            self._count(new)
            if is_arrival:
                self._arrivals.add(new.ref)

    def _count(self, meta: EncodedMeta) -> None:
        self._refs.add(meta.ref)
        self._bytes += len(meta.key_json.encode()) + len(meta.body.encode())

    def add_newcomer(self, subscriber: S) -> None:
        """Record that a subscriber's state includes all changes so far."""
        self._newcomers[subscriber] = len(self._changes)

    def payloads(self, subscribers: Iterable[S]) -> Iterator[tuple[str, list[S]]]:
        """Yield each non-empty payload of `presence_diff` with the subscribers that share it."""
        groups: dict[int, list[S]] = {}
        for subscriber in subscribers:
            groups.setdefault(self._newcomers.get(subscriber, 0), []).append(subscriber)
        for start, group in groups.items():
            joins, leaves = self._merge(start)
            if joins or leaves:
                joined, left = presences(joins.values()), presences(leaves.values())
                yield f'{{"joins":{joined},"leaves":{left}}}', group

    def _merge(self, start: int) -> tuple[dict[str, EncodedMeta], dict[str, EncodedMeta]]:
        """Return the net joins and leaves from this index on, by ref."""
        joins: dict[str, EncodedMeta] = {}
        leaves: dict[str, EncodedMeta] = {}
        for old, new in self._changes[start:]:
            known = None  # the ref under which the client has this meta
            if old is not None:
                if old.ref in joins:
                    known = joins.pop(old.ref).previous
                else:
                    leaves[old.ref] = old
                if old.ref in leaves:
                    known = old.ref
            if new is not None:
                joins[new.ref] = new if new.previous == known else new._replace(previous=known)
        # A meta returns from a partition with the same ref. Clients apply joins before leaves, so
        # they would lose a ref that is in both.
        for ref in joins.keys() & leaves.keys():
            if leaves.pop(ref).body == joins[ref].body:
                del joins[ref]
            else:
                joins[ref] = joins[ref]._replace(previous=None)
        return joins, leaves
