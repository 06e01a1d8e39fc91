"""Stalls: a peer's heartbeats arrive, but changes do not get through in one direction.

The usual cause is a path that drops large packets. The failure detector cannot notice that, because
heartbeats are small. The receiver notices that its sync makes no progress. The sender notices that
a peer asks for the same changes again, while the kernel keeps retransmitting the answer.

Overload and packet loss can stall a sync too, but they also delay or lose heartbeats. So a report
names the MTU only if the small packets pass well. Nothing here changes a node's state or causes an
event.

`lags.py` covers changes that do arrive, but late.
"""

from collections import deque
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from discoagent.agent.peers.lags import Lags
from discoagent.core.member_reports import Contact
from discoagent.core.messages import SyncRequest
from discoagent.core.peer import NEVER
from discoagent.core.replica import Replica
from discoagent.core.timing import CALM_TICK
from discoagent.mesh.traffic import Traffic
from discoagent.system.troubles import UNTIL_ENDED, Troubles

# These four times assume a heartbeat every second. A longer interval multiplies them.
STALL_SECONDS = 15.0  # without progress, after which a stall is reported
MEASURE_AFTER = 3.0  # seconds before the traffic is measured; nearly all syncs end sooner
MEASURE_INTERVAL = 1.0
ASKS_AGAIN_WITHIN = 20.0  # seconds; a peer asks every 6 s, and a reset connection loses a request
MEASURE_SHARE = 0.02  # at most this share of the agent's time; each examines all connections
MEASUREMENTS_MIN = 3  # in STALL_SECONDS, however long each takes
PROGRESS_BYTES = 4096  # between two measurements; a handshake and small answers take less
DISTURBANCES_MAX = 2  # late or lost heartbeats in STALL_SECONDS; with more, the MTU is not blamed
CHECK_MTU = (
    "check the MTU of the path between the two hosts, which seems to drop large packets: "
    "`ping -M do -s SIZE` shows the largest that passes"
)
CHECK_LOAD = "check the load of both hosts, and whether the network between them loses packets"


class _Direction(Enum):
    IN = "in"  # the peer's changes do not arrive here
    OUT = "out"  # this node's changes do not arrive at the peer


class _StallKey(NamedTuple):
    node: str
    direction: _Direction


@dataclass(slots=True)
class _Stall:
    """A sync that has made no progress since `began_at`. It is reported only after a while."""

    sync_position: tuple[int, ...]
    began_at: float
    asked_again_at: float = NEVER  # OUT only: when the peer last repeated its request
    retransmitted_at: float = NEVER  # OUT only: when the kernel was last seen resending our answer
    is_heartbeat_late: bool = False
    # The latest times at which a heartbeat was late or lost, or this agent was overloaded.
    disturbed_at: deque[float] = field(default_factory=lambda: deque(maxlen=DISTURBANCES_MAX + 1))
    blames_mtu: bool = False


class Stalls:
    """Finds the stalls of one incarnation, and reports them in the log and to `doctor`."""

    def __init__(
        self,
        replica: Replica,
        *,
        now: Callable[[], float],
        measure_traffic: Callable[[Collection[str]], Mapping[str, Traffic]],
        is_ready: Callable[[], bool] = lambda: True,
    ) -> None:
        """`measure_traffic` returns the traffic with some endpoints since its last call, if known.

        Lags are measured only once the agent `is_ready`. Before that, `Transfers` explains a slow
        sync.
        """
        self._replica = replica
        self._now = now
        self._measure_traffic = measure_traffic
        self._is_ready = is_ready
        self._stalls: dict[_StallKey, _Stall] = {}
        self._heartbeat_factor = max(replica.timing.heartbeat_interval, 1.0)
        self._stall_seconds = STALL_SECONDS * self._heartbeat_factor
        self._lags = Lags(replica, now, self._stall_seconds)
        self._last_check_at = self._next_measurement_at = NEVER
        self._mtu_troubles = Troubles("path", is_problem=True, lasts=UNTIL_ENDED, now=now)
        self._load_troubles = Troubles("path", lasts=UNTIL_ENDED, now=now)

    def peers_with_mtu_fault(self) -> set[str]:
        """Return the peers whose path is reported to drop large packets."""
        return {key.node for key, stall in self._stalls.items() if stall.blames_mtu}

    def is_lagging_behind(self, node: str) -> bool:
        """Return whether this peer's changes are reported to arrive late."""
        return self._lags.is_reported(node)

    def on_sync_request(self, node: str, request: SyncRequest) -> None:
        """Record a peer's request for this node's changes; a repeated one is a sign of a stall."""
        key, own = _StallKey(node, _Direction.OUT), self._replica.id
        want = next((it for it in request.wants if it.replica == own), None)
        if want is None or self._replica.contact(node) is None:
            return
        position = want.since, want.scan_after_dot
        if (stall := self._stalls.get(key)) is not None and stall.sync_position == position:
            stall.asked_again_at = self._now()
        else:
            self._end_stall(key)
            self._stalls[key] = _Stall(position, self._now())

    def on_rejected(self, endpoint: str) -> None:
        """End the stalls of a peer that has sent a refusal or an invalid answer.

        That message has arrived, so the path is not at fault.
        """
        for key in list(self._stalls):
            contact = self._replica.contact(key.node)
            if contact is not None and contact.endpoint == endpoint:
                self._end_stall(key)

    def check(self) -> None:
        """Follow the syncs, and report those that stall. Call it after each tick of the replica."""
        now, missing = self._now(), self._replica.missing()
        paused = now - self._last_check_at > self._replica.timing.suspect_after + CALM_TICK
        self._last_check_at = now
        if self._is_ready():
            self._lags.check(missing, now, paused=paused)
        if not (missing or self._stalls):
            return
        self._update_from_syncs(missing, now)
        contacts = self._update_from_heartbeats(now, paused=paused)
        if now >= self._next_measurement_at:
            self._update_from_traffic(contacts, now)
            pause = min((self._now() - now) / MEASURE_SHARE, self._stall_seconds / MEASUREMENTS_MIN)
            self._next_measurement_at = now + max(pause, MEASURE_INTERVAL * self._heartbeat_factor)
            for key, stall in self._stalls.items():
                if now - stall.began_at >= self._stall_seconds and not stall.is_heartbeat_late:
                    self._report_stall(key, stall, now)

    def close(self) -> None:
        """End the `doctor` findings about stalls and lags."""
        self._mtu_troubles.clear()
        self._load_troubles.clear()
        self._lags.close()

    def _update_from_syncs(self, missing: Mapping[str, tuple[int, ...]], now: float) -> None:
        """End the inbound stalls whose sync has progressed; begin one for each sync without one."""
        for key, stall in list(self._stalls.items()):
            if key.direction is _Direction.IN and missing.get(key.node) != stall.sync_position:
                progress = self._replica.progress(key.node)
                is_same = progress is not None and progress.incarnation == stall.sync_position[0]
                self._end_stall(
                    key, "" if is_same else f"the agent of {key.node} has ended or restarted"
                )
        for node, position in missing.items():
            if (key := _StallKey(node, _Direction.IN)) not in self._stalls:
                self._stalls[key] = _Stall(position, now)

    def _update_from_heartbeats(self, now: float, *, paused: bool) -> dict[_StallKey, Contact]:
        """Record late heartbeats, and end the stalls that are over or whose peer is silent.

        Returns the peer's `Contact` for each remaining stall.
        """
        timing, contacts = self._replica.timing, {}
        late_after = timing.heartbeat_interval + max(timing.heartbeat_interval / 2, CALM_TICK)
        asks_again_within = ASKS_AGAIN_WITHIN * self._heartbeat_factor
        for key, stall in list(self._stalls.items()):
            contact = self._replica.contact(key.node)
            since_last_request = now - max(stall.began_at, stall.asked_again_at)
            if contact is None or contact.silence > timing.down_after:
                self._end_stall(key, f"the heartbeats of {key.node} no longer arrive either")
            elif key.direction is _Direction.OUT and (
                contact.agrees or since_last_request > asks_again_within
            ):
                self._end_stall(key)
            else:
                contacts[key] = contact
                was_late = stall.is_heartbeat_late
                stall.is_heartbeat_late = contact.silence > late_after
                if stall.is_heartbeat_late and not was_late:
                    stall.disturbed_at.append(now)
                if paused and not stall.blames_mtu:  # our own pause has stopped the sync
                    stall.began_at = now
        return contacts

    def _update_from_traffic(self, contacts: Mapping[_StallKey, Contact], now: float) -> None:
        """Read the kernel's counters of the connections, and end the stalls with progress."""
        if self._replica.overload(now) is not None:  # an overloaded agent measures nothing
            for stall in self._stalls.values():
                stall.disturbed_at.append(now)
            return
        endpoints = {
            key: contacts[key].endpoint
            for key, stall in self._stalls.items()
            if now - stall.began_at >= MEASURE_AFTER * self._heartbeat_factor
            and (key.direction is _Direction.IN or stall.asked_again_at > NEVER)
        }
        measured = self._measure_traffic(set(endpoints.values()))
        for key, endpoint in endpoints.items():
            stall, traffic = self._stalls[key], measured.get(endpoint, Traffic())
            stall.disturbed_at.extend([now] * min(traffic.heartbeats_lost, DISTURBANCES_MAX + 1))
            if traffic.answer_is_stuck:
                stall.retransmitted_at = now
            progress = traffic.received if key.direction is _Direction.IN else traffic.delivered
            if progress >= PROGRESS_BYTES:
                self._end_stall(key)  # a large answer is on its way over a slow path

    def _report_stall(self, key: _StallKey, stall: _Stall, now: float) -> None:
        node, window_start = key.node, now - self._stall_seconds
        small_packets_pass = sum(at > window_start for at in stall.disturbed_at) <= DISTURBANCES_MAX
        stall.blames_mtu |= small_packets_pass and (
            key.direction is _Direction.IN or stall.retransmitted_at > window_start
        )
        if key.direction is _Direction.IN:
            text = (
                f"the heartbeats of {node} arrive, but its changes have not for "
                f"{now - stall.began_at:.0f} s, so its instances may be out of date here"
            )
        else:
            text = (
                f"{node} has asked for the same changes of this node for "
                f"{now - stall.began_at:.0f} s, and the answers do not reach it, so this node's "
                "instances may be out of date there"
            )
        if stall.blames_mtu:
            self._load_troubles.end(key)
            self._mtu_troubles.report(key, text, CHECK_MTU, peer=node)
        elif key.direction is _Direction.IN:
            self._load_troubles.report(key, text, CHECK_LOAD, peer=node)

    def _end_stall(self, key: _StallKey, text: str = "") -> None:
        if self._stalls.pop(key, None) is None:
            return
        if key.direction is _Direction.IN:
            text = text or f"the changes of {key.node} arrive again"
        else:
            text = text or f"{key.node} no longer asks in vain for the changes of this node"
        for troubles in (self._mtu_troubles, self._load_troubles):
            troubles.end(key, text, peer=key.node)
