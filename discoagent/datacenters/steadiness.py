"""What a gateway may claim about its mesh: the state of each node, and its own dates."""

from typing import NamedTuple

from discoagent.core.entry import MemberRecord
from discoagent.core.peer import NEVER
from discoagent.core.replica import Replica
from discoagent.core.timing import TICK
from discoagent.datacenters.codec import pack_host
from discoagent.datacenters.messages import Position, State

PAUSE = 4 * TICK  # seconds between two ticks


class Standing(NamedTuple):
    """What all slices of a visible node have in common."""

    position: Position
    state: State
    host: bytes


class Steadiness:
    """Observes the replica at each tick. `date` and `steady_date` are those of all exports."""

    def __init__(self, replica: Replica, now: float) -> None:
        self.date = self.steady_date = NEVER
        self._replica = replica
        self._spell = max(replica.timing.suspect_after, PAUSE)  # for which signs must keep arriving
        self._ticked = self._calm_since = now
        self._blind_until = NEVER
        self._signs_since: dict[str, float] = {}
        self._hosts: dict[str, tuple[MemberRecord, bytes]] = {}

    def tick(self, now: float, *, ready: bool) -> None:
        """Advance the dates, unless the replica may be behind its mesh (rule 7)."""
        gap, self._ticked = now - self._ticked, now
        cut_off = self._replica.isolated
        if gap > PAUSE or cut_off or not ready:
            self._calm_since = now
            self._signs_since.clear()
        warm_up = self._spell + 2 * TICK
        if gap > self._spell or cut_off:  # peers may have stopped pushing to it
            self._blind_until = now + warm_up
        signs = self._replica.signs()
        horizon = now - self._replica.timing.suspect_after
        self._signs_since = {
            node: self._signs_since.get(node, now) for node, at in signs.items() if at >= horizon
        }
        if len(self._hosts) > 2 * len(signs):
            self._hosts.clear()
        if ready and now >= self._blind_until:
            self.date = now
        self.steady_date = horizon if now - self._calm_since >= warm_up else NEVER

    def of(self, node: str) -> Standing | None:
        """Return the standing of a node as of the last tick, at its present position."""
        found = self._replica.progress(node)
        if found is None:
            return None
        since = self._signs_since.get(node)
        steady = (
            since is not None
            and found.complete
            and not found.lacking
            and self._ticked - since >= self._spell
            and found.sign >= since + self._spell / 4  # else all may have come from a queue
        )
        position = (found.incarnation if found.complete else 0, found.clock)  # rule 6
        state = State.STEADY if steady else State.DOUBTFUL
        return Standing(position, state, self._host(node, found.endpoint, found.record))

    def _host(self, node: str, endpoint: str, record: MemberRecord | None) -> bytes:
        if record is None:
            return b""
        known = self._hosts.get(node)
        if known is None or known[0] is not record:
            known = self._hosts[node] = record, pack_host(endpoint, record.labels)
        return known[1]
