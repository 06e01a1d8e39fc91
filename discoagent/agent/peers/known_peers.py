"""Storing the peers, so that the next start finds them without a seed."""

from collections.abc import Callable, Collection, Iterable

from discoagent.agent.driver import Driver
from discoagent.agent.stored.persistence import Persistence
from discoagent.core.effects import StateChanged
from discoagent.core.entry import ReplicaId
from discoagent.core.peer import PRESENT
from discoagent.store.rows import KnownPeer


class KnownPeers:
    """Follows the states of the peers. `awaited` returns the former ones that may still come."""

    def __init__(
        self, driver: Driver, persistence: Persistence, awaited: Callable[[], Iterable[KnownPeer]]
    ) -> None:
        self._driver = driver
        self._persistence = persistence
        self._awaited = awaited
        self._stored: set[ReplicaId] = set()
        self._changed = False

    def changed(self, change: StateChanged) -> None:
        """Note a change of a peer, but not that a slow one is suspect again and again."""
        stays = change.before in PRESENT and change.after in PRESENT
        self._changed |= not (stays and change.replica in self._stored)

    def store(self) -> None:
        """Store the peers if any has come, moved or gone."""
        if self._changed:
            self._changed = False
            members = self._driver.members()
            self._stored = {it.replica for it in members}
            self._persistence.know(members, self._driver.replica.id.node, self._awaited())


def last_present(stored: Collection[KnownPeer]) -> dict[str, str]:
    """Return the endpoints of the peers that were present at the last save, by node."""
    last = max((peer.seen_ms for peer in stored), default=0)
    return {it.node: it.endpoint for it in stored if it.seen_ms == last}
