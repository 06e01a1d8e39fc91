"""The comparison of this agent's timing with the timing that its peers announce."""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from discoagent.agent.findings import Finding, State, first_names
from discoagent.core.member_reports import MemberView
from discoagent.core.peer import PRESENT
from discoagent.core.timing import Timing, announced_timing, timing_feature

VALUES_MAX = 3  # other values of one setting that a finding names
ADVICE = (
    "unless a change of the timing is in progress, give all hosts the same: see `discoctl manual "
    "'production#the-timing-for-large-clusters'`"
)


def examine_timings(own: Timing, peers: Iterable[MemberView]) -> Iterator[Finding]:
    """Yield a warning for each setting that differs on present peers."""
    announced = {
        it.replica.node: announced_timing(it.record.features)
        for it in peers
        if it.state in PRESENT and it.record is not None
    }
    for name, ours in announced_timing([timing_feature(own)]).items():
        nodes_by_value: defaultdict[int, list[str]] = defaultdict(list)
        for node, theirs in announced.items():
            if theirs.get(name, ours) != ours:
                nodes_by_value[theirs[name]].append(node)
        others = [
            f"{value / 1000:g}s on {first_names(nodes)}"
            for value, nodes in sorted(nodes_by_value.items())
        ]
        if len(others) > VALUES_MAX:
            others[VALUES_MAX:] = ["other values elsewhere"]
        if others:
            text = f"`timing.{name}` is {ours / 1000:g}s here, but {'; '.join(others)}"
            yield Finding("timing", State.WARNING, text, ADVICE)
