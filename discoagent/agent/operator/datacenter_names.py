"""The comparison of this agent's `datacenter` with the one that its peers announce."""

from collections.abc import Iterable, Iterator

from discoagent.agent.findings import Finding, State, first_names
from discoagent.core.entry import DATACENTER
from discoagent.core.member_reports import MemberView
from discoagent.core.peer import PRESENT


def examine_datacenter_names(own: str, peers: Iterable[MemberView]) -> Iterator[Finding]:
    """Yield a warning if present peers have another name for the datacenter."""
    differing = [
        f"{feature.removeprefix(DATACENTER)} on {it.replica.node}"
        for it in peers
        if it.state in PRESENT and it.record is not None
        for feature in it.record.features
        if feature.startswith(DATACENTER) and feature != DATACENTER + own
    ]
    if differing:
        yield Finding(
            "datacenter",
            State.WARNING,
            f"`datacenter` is {own} here, but {first_names(differing)}",
            "set the same `datacenter` on all agents of the cluster, and restart them",
        )
