"""The addresses of present and former peers: which are stored, and which are dialled when.

They let an agent start without a seed, and heal a split that has outlasted `forget_after`. An
address is tried until its node has left or moved, until it refuses our keys or our cluster, or
until other peers have been seen 30 days later. The age does not count from today, because a host
that was off for a month needs its last peers.

The table outlives an incarnation, so the shell holds it beside the replica.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from discoagent.core.dialler import DOWN_DIALS_PER_SECOND
from discoagent.core.dispatch import PLACE_UNKNOWN
from discoagent.core.effects import NodeState, StateChanged
from discoagent.core.entry import ReplicaId
from discoagent.core.member_reports import MemberView
from discoagent.core.peer import NEVER, PRESENT

AGE_MS_MAX = 30 * 24 * 3_600_000
RENEW_MS = 24 * 3_600_000  # so that addresses also age in a calm cluster
FORMER_MAX = 64
ROUND = 1.0  # seconds
DIAL_INTERVAL = 5.0  # seconds between two dials of an address, at least
LATEST = 5  # so many have turns of their own: after a split they are the likeliest to answer


@dataclass(slots=True)
class _Address:
    node: str
    seen_ms: int
    is_stored: bool = True
    refuses: bool = False
    dialled: float = NEVER
    down_until: float = NEVER  # when its node would be forgotten, but for our restart


class FormerPeers:
    """The table of one node. `stored` has (endpoint, node, seen_ms), as `rows` returned them."""

    def __init__(self, node: str, stored: Iterable[tuple[str, str, int]] = ()) -> None:
        self._node = node
        self._table = {endpoint: _Address(name, seen_ms) for endpoint, name, seen_ms in stored}
        self._listed: set[str] = set()  # the failure detector dials these members
        self._former: list[str] = []  # the other endpoints, the latest first
        self._replicas: set[ReplicaId] = set()
        self._left: set[str] = set()  # nodes that may be forgotten before the next update
        self._is_changed = False
        self._updated_ms: int | None = None
        self._next_round = NEVER
        self._tries_all = True
        self._trim()
        latest = self._latest_seen_ms()
        self._present_endpoints = {at for at, it in self._table.items() if it.seen_ms == latest}

    def __contains__(self, endpoint: str) -> bool:
        """Return whether this is the address of a former peer, and of no member."""
        return endpoint in self._former

    def rows(self) -> list[tuple[str, str, int]]:
        """Return what the next start should know, the latest first."""
        return [(at, it.node, it.seen_ms) for at, it in self._table.items() if it.is_stored]

    # ---- following the members

    def changed(self, change: StateChanged) -> None:
        """Note a change of a peer, but not that a slow one is suspect again and again."""
        stays = change.before in PRESENT and change.after in PRESENT
        self._is_changed |= not (stays and change.replica in self._replicas)
        if change.after is NodeState.LEFT:
            self._left.add(change.replica.node)
        if change.by_operator:
            self.forget(change.replica.node)

    def forget(self, node: str) -> None:
        """Stop storing the addresses of a node that an operator forgets.

        Unless it has left, it is still dialled, because it may only be cut off.

        That lasts until this agent restarts.
        """
        self._is_changed = True
        for it in self._table.values():
            if it.node == node:
                it.is_stored, it.down_until = False, NEVER

    def is_outdated(self, now_ms: int) -> bool:
        """Return whether `update` is due."""
        updated = self._updated_ms
        return self._is_changed or (updated is not None and now_ms - updated >= RENEW_MS)

    def update(
        self, members: Collection[MemberView], now_ms: int, awaited: Collection[str] = ()
    ) -> None:
        """Follow the members. The `awaited` endpoints count as present."""
        self._is_changed, self._updated_ms = False, now_ms
        self._replicas = {it.replica for it in members}
        peers = [it for it in members if it.replica.node != self._node]
        present = {it.endpoint: it.replica.node for it in peers if it.state in PRESENT}
        present.pop(PLACE_UNKNOWN, None)
        # The next start waits for the peers with the latest time, even if the clock was set back.
        seen_ms = max(now_ms, self._latest_seen_ms() + 2)
        if present or self._present_endpoints & self._listed:
            for at in self._present_endpoints & self._table.keys():
                self._table[at].seen_ms = seen_ms if at in awaited else seen_ms - 1
            self._present_endpoints = {*present, *awaited}
        located = {it.replica.node for it in members if it.state is not NodeState.DOWN}
        located |= self._left
        self._left.clear()
        self._table = {at: it for at, it in self._table.items() if it.node not in located}
        for view in peers:
            if view.state is NodeState.DOWN and view.endpoint != PLACE_UNKNOWN:
                self._table.setdefault(view.endpoint, _Address(view.replica.node, seen_ms - 1))
        self._table.update((at, _Address(node, seen_ms)) for at, node in present.items())
        self._listed = {it.endpoint for it in members}
        self._trim()

    def _latest_seen_ms(self) -> int:
        return max((it.seen_ms for it in self._table.values()), default=0)

    def _trim(self) -> None:
        oldest = self._latest_seen_ms() - AGE_MS_MAX
        ordered = sorted(self._table.items(), key=lambda item: -item[1].seen_ms)
        former = [at for at, it in ordered if at not in self._listed and it.seen_ms > oldest]
        self._former = former[:FORMER_MAX]
        kept = self._listed.union(self._former)
        self._table = {at: it for at, it in ordered if at in kept}

    # ---- dialling

    def resume(self, now: float, now_ms: int, forget_after: float) -> None:
        """Let the stored peers count as down for the rest of their `forget_after`."""
        for it in self._table.values():
            it.down_until = now + forget_after - max(0, now_ms - it.seen_ms) / 1000

    def due(self, now: float, awaited: Collection[str] = ()) -> list[str]:
        """Return the endpoints to dial now, the latest first. One that answers gets a Hello.

        At first these are all. Then each round has the `awaited` ones, the latest that count as
        down, and at most two others.
        """
        if now < self._next_round:
            return []
        is_on_time = now - self._next_round < ROUND  # then the ticks' delays must not add up
        self._next_round = (self._next_round if is_on_time else now) + ROUND
        former = [at for at in self._former if not self._table[at].refuses]
        down = [at for at in former if now < self._table[at].down_until][:DOWN_DIALS_PER_SECOND]
        due = [at for at in former if self._tries_all or at in awaited or at in down]
        self._tries_all = False
        others = [at for at in former if at not in due]
        for group in filter(None, (others[:LATEST], others[LATEST:])):
            at = min(group, key=lambda at: self._table[at].dialled)
            if now - self._table[at].dialled >= DIAL_INTERVAL:
                due.append(at)
        for at in due:
            self._table[at].dialled = now
        return due

    def is_tried(self, endpoint: str) -> bool:
        """Return whether this is the address of a former peer, and has not refused us."""
        return endpoint in self and not self._table[endpoint].refuses

    def refused(self, endpoint: str) -> None:
        """Stop dialling a former peer's address that refuses all our keys, or our cluster."""
        self._table[endpoint].refuses = True

    def accepted(self) -> None:
        """Stop storing the addresses that refuse us: a peer accepts us, so our keys are right."""
        for it in map(self._table.__getitem__, self._former):
            if it.refuses and it.is_stored:
                it.is_stored, self._is_changed = False, True

    def keys_changed(self) -> None:
        """Try all addresses again at once."""
        self._tries_all, self._next_round = True, NEVER
        for it in self._table.values():
            it.refuses = False
