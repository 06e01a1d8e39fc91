"""The troubles that the replica and the transport only count: what they drop at their limits.

Other counters also grow in a healthy cluster, for example when a peer restarts, and are no trouble.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, NamedTuple

from discoagent.core.limits import NODES_MAX, Budgets
from discoagent.system.troubles import Troubles


class Drop(NamedTuple):
    """The trouble for some counters. `text` is formatted with the budgets."""

    counters: tuple[Hashable, ...]
    subject: str | None
    text: str
    remedy: str


_RAISE = "if that is intended, raise the limit and restart this agent"
DROPS = (
    Drop(
        ("quarantined",),
        None,  # `doctor` names the peer
        "a node has more than {0.node_entries} entries or {0.node_bytes} bytes, or too large a "
        "share of the {0.memory} bytes for all nodes (limits.node_entries, node_bytes, memory): "
        "its changes are ignored",
        "see QUARANTINED in `discoctl members -o wide`",
    ),
    Drop(
        ("reported-in-vain",),
        "mesh",
        "other nodes report more than {0.reported_nodes} nodes that have never answered this agent "
        "(limits.reported_nodes): some were dropped, and further ones have to wait",
        "check that this host can connect to all nodes in `discoctl members`",
    ),
    Drop(
        (("router", "rate"),),
        "mesh",
        "a node sends more than {0.node_messages} messages a second (limits.node_messages): "
        "messages were dropped",
        f"look for frequent changes with `discoctl history`; {_RAISE}",
    ),
    Drop(
        (("router", "backlog"),),
        "mesh",
        "changes arrived faster than this agent could apply them: it skipped them and fetched "
        "their result, so its answers were seconds out of date",
        "if that recurs, give it more CPU time: see `discoctl manual 'production#capacity'`",
    ),
    Drop(
        (("router", "flood"), ("dealer", "flood"), ("sub", "flood"), ("pub", "flood")),
        "mesh",
        "closed the connection of a host that sends more than this agent can read",
        "let only the hosts of the cluster connect to the agent's two ports",
    ),
    Drop(
        (("router", "unread"),),
        "mesh",
        "a host does not read the answers that it asks for: further answers were dropped",
        "look for a node that hangs or is overloaded in `discoctl members`",
    ),
    Drop(
        (("router", "oversize"), ("dealer", "oversize")),
        "mesh",
        "a message of this agent was too large to be sent",
        "that is a bug: report it with `discoctl bundle`",
    ),
    Drop(
        (("dealer", "descriptors"),),
        "limits",
        "cannot connect to a peer, because the agent has no file descriptor left",
        "raise LimitNOFILE= in the unit (or `ulimit -n`), then restart the agent",
    ),
    Drop(
        ("incarnation-ahead",),
        "clock",
        "a node is ignored, because by this host's clock its agent has started in the far future",
        "synchronise the clocks of all hosts, then restart the agent whose clock was ahead",
    ),
    Drop(
        ("too-many-nodes",),
        "mesh",
        f"a node is ignored, because this agent knows {NODES_MAX} nodes, the maximum",
        "run `discoctl forget` for the nodes that are gone, or divide the cluster",
    ),
    Drop(
        ("hash-collision",),
        "name",
        "a node is ignored, because its name has the same hash as that of another node",
        "set another `node` for the one that `discoctl members` lacks",
    ),
    Drop(
        ("too-many-verdicts",),
        "mesh",
        "a request to forget a node was dropped, because too many are waiting",
        "run `discoctl forget` for it again later",
    ),
)


class DropLog:
    """Compares the counters of one incarnation with those of the last look."""

    def __init__(
        self, counters: Sequence[Mapping[Any, int]], budgets: Budgets, now: Callable[[], float]
    ) -> None:
        self._counters = counters
        self._budgets = budgets
        self._reported: Counter[Drop] = Counter()
        self._troubles = {drop: Troubles(drop.subject, now=now) for drop in DROPS}

    def report(self) -> None:
        """Report each trouble whose counters have grown. Call it every few seconds."""
        for drop, troubles in self._troubles.items():
            count = sum(part.get(name, 0) for part in self._counters for name in drop.counters)
            if times := count - self._reported[drop]:
                self._reported[drop] = count
                troubles.report(None, drop.text.format(self._budgets), drop.remedy, times=times)

    def close(self) -> None:
        """End all troubles."""
        for troubles in self._troubles.values():
            troubles.clear()
