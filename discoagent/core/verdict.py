"""The verdict: a pure function from the evidence on a present peer to its state.

The first row that applies decides. *Silence* is the time since the last sign of life.

    evidence            condition                                     state
    ------------------  --------------------------------------------  ----------
    announced a stop    in its state for over `restart_grace`         down
                        its port refused, and its host has failed     down
                        otherwise                                     unchanged
    its port refuses    absent for over `restart_grace`               down
    or is mute          its host has failed                           down
                        otherwise                                     restarting
    only silence        over `down_after`, but slow and within grace  suspect
                        over `down_after`                             down
                        over `suspect_after`                          suspect
                        otherwise                                     alive

A slow peer's grace also ends when its host has failed. If `restart_grace` is 0, a mute port is only
silence.

The failure detector applies the verdict, and postpones `down` while this node may be cut off.
"""

from math import inf

from discoagent.core.effects import DialOutcome, NodeState
from discoagent.core.peer import NEVER, Peer
from discoagent.core.timing import CONNECT_TIMEOUT, Timing

Verdict = tuple[NodeState, str]  # a state, and its reason for users

HOST_GONE = "its port refused, then nothing answered: its host is gone"


def judge(peer: Peer, timing: Timing, now: float) -> Verdict:
    """Return the state that follows from the evidence on a present peer, with its reason."""
    if peer.liveness.is_stopping:
        return _judge_stopping(peer, timing, now)
    if has_no_agent(peer, timing):
        return _judge_refusing(peer, timing, now)
    return _judge_silent(peer, timing, now)


def _judge_stopping(peer: Peer, timing: Timing, now: float) -> Verdict:
    if now - peer.state_since > timing.restart_grace:
        return NodeState.DOWN, "it announced a restart, and did not return"
    if peer.is_refusing and now > _host_fails_at(peer, timing):
        return NodeState.DOWN, HOST_GONE
    return peer.state, peer.state_reason


def _judge_refusing(peer: Peer, timing: Timing, now: float) -> Verdict:
    silence = now - peer.liveness.alive_at
    if peer.port.is_mute:
        how, absence = "accepts connections and sends nothing", silence - timing.heartbeat_interval
    else:
        # A witness does not say which of the two it has found.
        is_told = peer.port.refusal_seen_by and peer.port.outcome is not DialOutcome.REFUSED
        how = "is closed or mute" if is_told else "refuses connections"
        absence = min(silence, now - peer.port.refused_since)
    if absence > timing.restart_grace:
        return NodeState.DOWN, f"its port {how}, silent for {silence:.1f} s"
    if now > _host_fails_at(peer, timing):
        return NodeState.DOWN, HOST_GONE
    return NodeState.RESTARTING, f"its port {how}"


def _judge_silent(peer: Peer, timing: Timing, now: float) -> Verdict:
    silence = now - peer.liveness.alive_at
    if silence > timing.down_after:
        silent = f"silent for {silence:.1f} s"
        if now <= _silence_expires_at(peer, timing):
            return NodeState.SUSPECT, f"{silent}, but its port answers: it may be overloaded"
        return NodeState.DOWN, f"{silent}, here and at all peers that were asked"
    if silence > timing.suspect_after:
        return NodeState.SUSPECT, f"silent for {silence:.1f} s"
    return NodeState.ALIVE, "no longer silent"


def has_no_agent(peer: Peer, timing: Timing) -> bool:
    """Return whether the port shows a running host whose agent has ended or hangs.

    Without a grace period a mute port is only silence, or a brief pause would set the peer down.
    """
    return peer.is_refusing and not (peer.port.is_mute and timing.restart_grace == 0)


def down_at(peer: Peer, timing: Timing) -> float:
    """Return when a present peer will be down if no message arrives and its port stays as it is."""
    alive_at = peer.liveness.alive_at
    if peer.liveness.is_stopping:
        absent_since = peer.state_since
    elif not peer.is_refusing:
        return _silence_expires_at(peer, timing)
    elif peer.port.is_mute:
        absent_since = alive_at + timing.heartbeat_interval
    else:
        absent_since = max(peer.port.refused_since, alive_at)
    grace_ends_at = absent_since + timing.restart_grace
    return min(grace_ends_at, _host_fails_at(peer, timing)) if peer.is_refusing else grace_ends_at


def _silence_expires_at(peer: Peer, timing: Timing) -> float:
    """Return when a silent peer is down whose port does not refuse. A slow one gets the grace."""
    alive_at = peer.liveness.alive_at
    expires_at = alive_at + timing.down_after
    if not peer.is_slow:
        return expires_at
    grace_ends_at = alive_at + timing.heartbeat_interval + timing.restart_grace
    return max(expires_at, min(grace_ends_at, _host_fails_at(peer, timing)))


def _host_fails_at(peer: Peer, timing: Timing) -> float:
    """Return when a host that has answered dials counts as failed; never before a dial fails.

    Dials may be far apart, so the last answer alone says little about the time of the failure.
    """
    port = peer.port
    if port.unreachable_since == NEVER or port.dialled_at < peer.liveness.alive_at:
        return inf
    return timing.down_after + max(port.host_answered_at, port.unreachable_since - CONNECT_TIMEOUT)
