"""The evidence for a node's state, and the history of its states."""

from typing import NamedTuple

from discoagent.core.effects import DialOutcome, NodeState
from discoagent.core.entry import ReplicaId
from discoagent.core.limits import CHANGES_MAX, CHANGES_PER_NODE_MAX, CHANGES_PER_NODE_MIN
from discoagent.core.peer import NEVER, Peer, WitnessReport


class Witness(NamedTuple):
    """A witness's report: seconds since the question, the last heartbeat, the last refusal."""

    node: str
    asked: float
    beat: int
    heard: float
    refused: float | None


class Evidence(NamedTuple):
    """All that was known of a node at a time. Times are seconds before it; None: never.

    - `silence`: time without a sign that it is alive; our own pauses are not counted.
    - `beat`: the number of its latest known heartbeat.
    - `spoke`: its last heartbeat or greeting arrived here.
    - `answered`: the last question that it answered was sent.
    - `reported`: another node, `reported_by`, last received a heartbeat of it.
    - `port`: the outcome of the last connection attempt, `dialled` ago.
    - `refused`: its port refused or was mute, as seen by `refuser` ("": this node).
    - `farewell`: it announced that it stops.
    - `witnesses`: the reports of the nodes that were asked since its last sign.
    - `silent`: so many of the `present` nodes were silent; (0, 0) unless most of them were.
    """

    silence: float | None
    beat: int
    spoke: float | None
    answered: float | None
    reported: float | None
    reported_by: str
    port: DialOutcome | None
    dialled: float | None
    refused: float | None
    refuser: str
    farewell: bool
    witnesses: tuple[Witness, ...]
    silent: int
    present: int


class StateTransition(NamedTuple):
    """A change of a node's state. `at` is in seconds of the shell's clock."""

    at: float
    replica: ReplicaId
    before: NodeState | None
    after: NodeState
    reason: str
    evidence: Evidence


class Explanation(NamedTuple):
    """The state of a known or forgotten node, and its earlier changes, oldest first.

    `reason` and `evidence` describe the present; `evidence` is None for a forgotten node. `due` is
    the time in seconds until the next state if no further message arrives.
    """

    state: NodeState
    reason: str
    evidence: Evidence | None
    due: float | None
    changes: tuple[StateTransition, ...]


class StateHistory:
    """The latest state changes of each node, including the last forgotten ones."""

    def __init__(self) -> None:
        self._changes: dict[str, list[StateTransition]] = {}

    def note(self, change: StateTransition) -> None:
        """Record a change. In large clusters fewer changes of each node are stored."""
        changes = self._changes.setdefault(change.replica.node, [])
        changes.append(change)
        share = CHANGES_MAX // len(self._changes)
        del changes[: -max(CHANGES_PER_NODE_MIN, min(CHANGES_PER_NODE_MAX, share))]

    def of(self, node: str) -> tuple[StateTransition, ...]:
        """Return the changes of a node, oldest first."""
        return tuple(self._changes.get(node, ()))

    def drop(self, node: str) -> None:
        """Remove the changes of a node."""
        self._changes.pop(node, None)


def gather(peer: Peer, *, now: float, real: float, silent: tuple[int, int]) -> Evidence:
    """Return the evidence on a peer. `now` is on the protocol clock, `real` on the shell's."""
    liveness, port, is_refusing = peer.liveness, peer.port, peer.is_refusing
    return Evidence(
        silence=_ago(liveness.alive_at, now),
        beat=liveness.beat,
        spoke=_ago(liveness.direct_at_real, real),
        answered=_ago(liveness.answered_probe_at, now),
        reported=_ago(liveness.indirect_at_real, real),
        reported_by=liveness.reported_by,
        port=port.outcome,
        dialled=_ago(port.outcome_at_real, real),
        refused=now - port.refused_at if is_refusing else None,
        refuser=port.refusal_seen_by if is_refusing else "",
        farewell=liveness.is_stopping,
        witnesses=tuple(
            _witness(report, now)
            for report in liveness.witness_reports
            if report.asked_at > liveness.alive_at
        ),
        silent=silent[0],
        present=silent[1],
    )


def _witness(report: WitnessReport, now: float) -> Witness:
    asked = now - report.asked_at
    refused = asked + report.refused_ms / 1000 if report.refused_ms >= 0 else None
    return Witness(report.witness, asked, report.beat, asked + report.age_seconds, refused)


def _ago(at: float, now: float) -> float | None:
    return None if at == NEVER else max(0.0, now - at)
