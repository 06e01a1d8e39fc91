"""Stalls: a peer's heartbeats arrive, but changes do not get through in one direction.

The usual cause is a path that drops large packets. The failure detector cannot notice it, because
heartbeats are small. The receiver knows it from a sync that makes no progress, and the sender from
a peer that asks for the same changes again while the kernel repeats the answer in vain.

Overload and packet loss can stall a sync, too, but they also delay heartbeats or lose some. So the
MTU is named only if the small packets pass well. Nothing here changes a state or causes an event.

Changes that do arrive, but late, are the subject of `lags.py`.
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

# These four times are for a heartbeat every second. A slower one lengthens them by its factor.
STALL_SECONDS = 15.0  # without progress
MEASURE_AFTER = 3.0  # seconds of a stall; nearly all syncs have ended by then
MEASURE_INTERVAL = 1.0
ASKS_AGAIN_WITHIN = 20.0  # seconds; a peer asks every 6 s, and a reset connection loses a request
MEASURE_SHARE = 0.02  # of the agent's time: a measurement examines all its connections
MEASUREMENTS_MIN = 3  # in STALL_SECONDS, however long each takes
PROGRESS_BYTES = 4096  # between two measurements: more than a handshake and some small answers
DISTURBANCES_MAX = 2  # late and lost heartbeats in STALL_SECONDS, on a path that is otherwise good
CHECK_MTU = (
    "check the MTU of the path between the two hosts, which seems to drop large packets: "
    "`ping -M do -s SIZE` shows the largest that passes"
)
CHECK_LOAD = "check the load of both hosts, and whether the network between them loses packets"


class _Way(Enum):
    IN = "in"  # the peer's changes do not arrive here
    OUT = "out"


class _Key(NamedTuple):
    node: str
    way: _Way


@dataclass(slots=True)
class _Stall:
    """A sync that has been at one position `since` then."""

    position: tuple[int, ...]
    since: float
    asked_again_at: float = NEVER  # OUT: the last request for this position, but for the first
    stuck_at: float = NEVER  # OUT: when the kernel last repeated our answer in vain
    is_late: bool = False  # the next heartbeat
    disturbances: deque[float] = field(default_factory=lambda: deque(maxlen=DISTURBANCES_MAX + 1))
    blames_mtu: bool = False


class Stalls:
    """Finds the stalls of one incarnation, and reports them in the log and to `doctor`."""

    def __init__(
        self,
        replica: Replica,
        *,
        now: Callable[[], float],
        measure: Callable[[Collection[str]], Mapping[str, Traffic]],
        is_ready: Callable[[], bool] = lambda: True,
    ) -> None:
        """`measure` returns the traffic with some endpoints since its last call, if it is known.

        Lags count once the agent `is_ready`. Before that, `Transfers` explains a slow sync.
        """
        self._replica = replica
        self._now = now
        self._measure = measure
        self._is_ready = is_ready
        self._stalls: dict[_Key, _Stall] = {}
        self._slowdown = max(replica.timing.heartbeat_interval, 1.0)
        self._stall_seconds = STALL_SECONDS * self._slowdown
        self._lags = Lags(replica, now, self._stall_seconds)
        self._checked_at = self._measure_at = NEVER
        self._large_lost = Troubles("path", is_problem=True, lasts=UNTIL_ENDED, now=now)
        self._disturbed = Troubles("path", lasts=UNTIL_ENDED, now=now)

    def behind_bad_path(self) -> set[str]:
        """Return the peers whose path is reported to drop large packets."""
        return {key.node for key, stall in self._stalls.items() if stall.blames_mtu}

    def lags_behind(self, node: str) -> bool:
        """Return whether this peer's changes are reported to arrive late."""
        return self._lags.is_reported(node)

    def asked(self, node: str, request: SyncRequest) -> None:
        """Note a peer's request for this node's changes."""
        key, own = _Key(node, _Way.OUT), self._replica.id
        want = next((it for it in request.wants if it.replica == own), None)
        if want is None or self._replica.contact(node) is None:
            return
        position = want.since, want.scan_after_dot
        if (stall := self._stalls.get(key)) is not None and stall.position == position:
            stall.asked_again_at = self._now()
        else:
            self._end(key)
            self._stalls[key] = _Stall(position, self._now())

    def rejected(self, endpoint: str) -> None:
        """Note a refusal or an invalid answer. It has arrived, so the path is not at fault."""
        for key in list(self._stalls):
            contact = self._replica.contact(key.node)
            if contact is not None and contact.endpoint == endpoint:
                self._end(key)

    def check(self) -> None:
        """Follow the syncs, and report those that stall. Call it after each tick of the replica."""
        now, missing = self._now(), self._replica.missing()
        paused = now - self._checked_at > self._replica.timing.suspect_after + CALM_TICK
        self._checked_at = now
        if self._is_ready():
            self._lags.check(missing, now, paused=paused)
        if not (missing or self._stalls):
            return
        self._follow_syncs(missing, now)
        contacts = self._follow_heartbeats(now, paused=paused)
        if now >= self._measure_at:
            self._follow_traffic(contacts, now)
            pause = min((self._now() - now) / MEASURE_SHARE, self._stall_seconds / MEASUREMENTS_MIN)
            self._measure_at = now + max(pause, MEASURE_INTERVAL * self._slowdown)
            for key, stall in self._stalls.items():
                if now - stall.since >= self._stall_seconds and not stall.is_late:
                    self._report(key, stall, now)

    def close(self) -> None:
        """Withdraw the reports."""
        self._large_lost.clear()
        self._disturbed.clear()
        self._lags.close()

    def _follow_syncs(self, missing: Mapping[str, tuple[int, ...]], now: float) -> None:
        """End the stalls of syncs that have moved, and begin one for each sync that has none."""
        for key, stall in list(self._stalls.items()):
            if key.way is _Way.IN and missing.get(key.node) != stall.position:
                progress = self._replica.progress(key.node)
                is_same = progress is not None and progress.incarnation == stall.position[0]
                self._end(key, "" if is_same else f"the agent of {key.node} has ended or restarted")
        for node, position in missing.items():
            if (key := _Key(node, _Way.IN)) not in self._stalls:
                self._stalls[key] = _Stall(position, now)

    def _follow_heartbeats(self, now: float, *, paused: bool) -> dict[_Key, Contact]:
        """End the stalls that are over, or that silence explains; return the others' contacts."""
        timing, contacts = self._replica.timing, {}
        late_after = timing.heartbeat_interval + max(timing.heartbeat_interval / 2, CALM_TICK)
        asks_again_within = ASKS_AGAIN_WITHIN * self._slowdown
        for key, stall in list(self._stalls.items()):
            contact = self._replica.contact(key.node)
            unasked = now - max(stall.since, stall.asked_again_at)
            if contact is None or contact.silence > timing.down_after:
                self._end(key, f"the heartbeats of {key.node} no longer arrive either")
            elif key.way is _Way.OUT and (contact.agrees or unasked > asks_again_within):
                self._end(key)
            else:
                contacts[key] = contact
                was_late, stall.is_late = stall.is_late, contact.silence > late_after
                if stall.is_late and not was_late:
                    stall.disturbances.append(now)
                if paused and not stall.blames_mtu:  # this agent has asked and read nothing
                    stall.since = now
        return contacts

    def _follow_traffic(self, contacts: Mapping[_Key, Contact], now: float) -> None:
        if self._replica.overload(now) is not None:  # then there is no time to measure, either
            for stall in self._stalls.values():
                stall.disturbances.append(now)
            return
        endpoints = {
            key: contacts[key].endpoint
            for key, stall in self._stalls.items()
            if now - stall.since >= MEASURE_AFTER * self._slowdown
            and (key.way is _Way.IN or stall.asked_again_at > NEVER)
        }
        measured = self._measure(set(endpoints.values()))
        for key, endpoint in endpoints.items():
            stall, traffic = self._stalls[key], measured.get(endpoint, Traffic())
            stall.disturbances.extend([now] * min(traffic.heartbeats_lost, DISTURBANCES_MAX + 1))
            if traffic.answer_is_stuck:
                stall.stuck_at = now
            if (traffic.received if key.way is _Way.IN else traffic.delivered) >= PROGRESS_BYTES:
                self._end(key)  # a large answer is on its way over a slow path

    def _report(self, key: _Key, stall: _Stall, now: float) -> None:
        node, horizon = key.node, now - self._stall_seconds
        is_calm = sum(at > horizon for at in stall.disturbances) <= DISTURBANCES_MAX
        stall.blames_mtu |= is_calm and (key.way is _Way.IN or stall.stuck_at > horizon)
        if key.way is _Way.IN:
            text = (
                f"the heartbeats of {node} arrive, but its changes have not for "
                f"{now - stall.since:.0f} s, so its instances may be out of date here"
            )
        else:
            text = (
                f"{node} has asked for the same changes of this node for {now - stall.since:.0f} "
                "s, and the answers do not reach it, so this node's instances may be out of date "
                "there"
            )
        if stall.blames_mtu:
            self._disturbed.end(key)
            self._large_lost.report(key, text, CHECK_MTU, peer=node)
        elif key.way is _Way.IN:
            self._disturbed.report(key, text, CHECK_LOAD, peer=node)

    def _end(self, key: _Key, text: str = "") -> None:
        if self._stalls.pop(key, None) is None:
            return
        if key.way is _Way.IN:
            text = text or f"the changes of {key.node} arrive again"
        else:
            text = text or f"{key.node} no longer asks in vain for the changes of this node"
        for troubles in (self._large_lost, self._disturbed):
            troubles.end(key, text, peer=key.node)
