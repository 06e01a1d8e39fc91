"""Isolation: whether this node is probably cut off, and must not set its silent peers to DOWN."""

from typing import NamedTuple

from discoagent.core.membership import Membership
from discoagent.core.peer import NEVER, PRESENT, Peer

PEERS_MIN = 4
REPRIEVE = 2.0


class Isolation(NamedTuple):
    """The extent of a probable isolation: its duration in seconds, and the silent peers.

    `stale` is the longest silence among them, in seconds.
    """

    seconds: float
    silent: int
    present: int
    stale: float


class IsolationGuard:
    """Counts the silent peers at each tick. Times are on the protocol clock."""

    def __init__(self, members: Membership) -> None:
        self._members = members
        self._isolated_since: float | None = None
        self._silent_nodes: set[str] = set()
        self._reprieve_ends_at = NEVER  # until then, silent peers may follow those that returned

    @property
    def is_isolated(self) -> bool:
        """True if most peers are silent."""
        return self._isolated_since is not None

    def count_silent(self, doubtful: list[Peer], now: float) -> None:
        """Count the silent peers, which are all among the `doubtful`. Call it before verdicts."""
        if self._members.timing.isolation_grace == 0:
            return
        horizon = now - self._members.timing.suspect_after
        quiet = [peer for peer in doubtful if peer.liveness.direct_at < horizon]
        if not quiet and self._isolated_since is None:  # the usual case
            self._silent_nodes.clear()
            return
        present = [peer for peer in self._members.peers.values() if self._is_countable(peer)]
        silent = {
            peer.replica.node
            for peer in quiet
            if self._is_countable(peer)
            and not peer.liveness.is_stopping
            and self._is_unreachable(peer, now)
        }
        cut_off = (
            len(present) >= PEERS_MIN
            and 2 * len(silent) > len(present)
            and any(_may_be_out_of_reach(self._members.peers[node]) for node in silent)
        )
        self._members.silent = (len(silent), len(present)) if cut_off else (0, 0)
        if cut_off:
            self._isolated_since = now if self._isolated_since is None else self._isolated_since
        elif self._isolated_since is not None:
            self._isolated_since = None
            if any(peer.replica.node in self._silent_nodes - silent for peer in present):
                self._reprieve_ends_at = now + REPRIEVE
        self._silent_nodes = silent

    def protects(self, peer: Peer, now: float) -> bool:
        """Return whether this peer must not be set to DOWN yet."""
        end = self.protection_ends_at(peer)
        if self._isolated_since is None:
            if now >= self._reprieve_ends_at:
                return False
            end += REPRIEVE
        return self._is_unreachable(peer, now) and now <= end

    def protection_ends_at(self, peer: Peer) -> float:
        """Return until when an isolation can prevent the DOWN state of this peer."""
        timing = self._members.timing
        reached_at = max(peer.liveness.alive_at, peer.port.refused_at)
        return reached_at + timing.suspect_after + timing.isolation_grace

    def isolation(self, now: float) -> Isolation | None:
        """Return the extent of the isolation; None if there is none."""
        if self._isolated_since is None:
            return None
        peers = self._members.peers
        present = sum(peer.state in PRESENT for peer in peers.values())
        silent = [peers[name] for name in self._silent_nodes if name in peers]
        stale = max((now - peer.liveness.alive_at for peer in silent), default=0.0)
        return Isolation(now - self._isolated_since, len(silent), present, stale)

    def _is_countable(self, peer: Peer) -> bool:
        """Return whether a peer is present, and no invention of another: it spoke to this agent."""
        is_proven = peer.liveness.direct_at_real > NEVER or not self._members.keyed
        return peer.state in PRESENT and is_proven

    def _is_unreachable(self, peer: Peer, now: float) -> bool:
        """Return whether a peer gave neither a sign nor a refusal for long."""
        timing = self._members.timing
        mute = peer.port.is_mute and peer.is_refusing  # such a port is dialled less often
        return _silence(peer, now) > (timing.down_after if mute else timing.suspect_after)


def _may_be_out_of_reach(peer: Peer) -> bool:
    """Return whether a silent peer's port has not refused, or has failed a dial since.

    Ports that refuse are dialled rarely, so the age of a refusal alone shows no network fault.
    """
    return not peer.is_refusing or peer.port.unreachable_since > NEVER


def _silence(peer: Peer, now: float) -> float:
    return now - max(peer.liveness.alive_at, peer.port.refused_at)
