"""Reports what the replica and the transport drop at their limits. They themselves only count it.

Their other counters are not reported, because those also grow in a healthy cluster, for example
when a peer restarts.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, NamedTuple

from discoagent.core.limits import NODES_MAX, Budgets
from discoagent.system.troubles import Troubles


class DropKind(NamedTuple):
    """The warning for a group of counters. `text` is a format string for the `Budgets`."""

    counter_keys: tuple[Hashable, ...]
    subject: str | None  # of the finding in `doctor`; None: it has its own
    text: str
    remedy: str


_RAISE_LIMIT = "if that is intended, raise the limit and restart this agent"
DROP_KINDS = (
    DropKind(
        ("quarantined",),
        None,  # `doctor` names the peer
        "a node has more than {0.node_entries} entries or {0.node_bytes} bytes, or too large a "
        "share of the {0.memory} bytes for all nodes (limits.node_entries, node_bytes, memory): "
        "its changes are ignored",
        "see QUARANTINED in `discoctl members -o wide`",
    ),
    DropKind(
        ("reported-in-vain",),
        "mesh",
        "other nodes report more than {0.reported_nodes} nodes that have never answered this agent "
        "(limits.reported_nodes): some were dropped, and further ones have to wait",
        "check that this host can connect to all nodes in `discoctl members`",
    ),
    DropKind(
        (("router", "rate"),),
        "mesh",
        "a node sends more than {0.node_messages} messages a second (limits.node_messages): "
        "messages were dropped",
        f"look for frequent changes with `discoctl history`; {_RAISE_LIMIT}",
    ),
    DropKind(
        (("router", "backlog"),),
        "mesh",
        "changes arrived faster than this agent could apply them: it skipped them and fetched "
        "their result, so its answers were seconds out of date",
        "if that recurs, give it more CPU time: see `discoctl manual 'production#capacity'`",
    ),
    DropKind(
        (("router", "flood"), ("dealer", "flood"), ("sub", "flood"), ("pub", "flood")),
        "mesh",
        "closed the connection of a host that sends more than this agent can read",
        "let only the hosts of the cluster connect to the agent's two ports",
    ),
    DropKind(
        (("router", "unread"),),
        "mesh",
        "a host does not read the answers that it asks for: further answers were dropped",
        "look for a node that hangs or is overloaded in `discoctl members`",
    ),
    DropKind(
        (("router", "oversize"), ("dealer", "oversize")),
        "mesh",
        "a message of this agent was too large to be sent",
        "that is a bug: report it with `discoctl bundle`",
    ),
    DropKind(
        (("dealer", "descriptors"),),
        "limits",
        "cannot connect to a peer, because the agent has no file descriptor left",
        "raise LimitNOFILE= in the unit (or `ulimit -n`), then restart the agent",
    ),
    DropKind(
        ("incarnation-ahead",),
        "clock",
        "a node is ignored, because by this host's clock its agent has started in the far future",
        "synchronise the clocks of all hosts, then restart the agent whose clock was ahead",
    ),
    DropKind(
        ("too-many-nodes",),
        "mesh",
        f"a node is ignored, because this agent knows {NODES_MAX} nodes, the maximum",
        "run `discoctl forget` for the nodes that are gone, or divide the cluster",
    ),
    DropKind(
        ("hash-collision",),
        "name",
        "a node is ignored, because its name has the same hash as that of another node",
        "set another `node` for the one that `discoctl members` lacks",
    ),
    DropKind(
        ("too-many-verdicts",),
        "mesh",
        "a request to forget a node was dropped, because too many are waiting",
        "run `discoctl forget` for it again later",
    ),
)


class DropLog:
    """Warns when a counter of dropped data has grown since the last `report`."""

    def __init__(
        self, counters: Sequence[Mapping[Any, int]], budgets: Budgets, now: Callable[[], float]
    ) -> None:
        self._counters = counters
        self._budgets = budgets
        self._reported_counts: Counter[DropKind] = Counter()
        self._troubles_by_kind = {kind: Troubles(kind.subject, now=now) for kind in DROP_KINDS}

    def report(self) -> None:
        """Warn of each kind of drop whose counters have grown. Call it every few seconds."""
        for kind, troubles in self._troubles_by_kind.items():
            count = sum(part.get(name, 0) for part in self._counters for name in kind.counter_keys)
            if times := count - self._reported_counts[kind]:
                self._reported_counts[kind] = count
                troubles.report(None, kind.text.format(self._budgets), kind.remedy, times=times)

    def close(self) -> None:
        """End the `doctor` findings about dropped data."""
        for troubles in self._troubles_by_kind.values():
            troubles.clear()
