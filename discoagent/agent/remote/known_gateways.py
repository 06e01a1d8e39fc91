"""The gateways of this cluster and the names of the other datacenters, also over a restart.

A new incarnation learns only the nodes that are present. Without this record, an agent that starts
while all gateways are away would deny that other datacenters exist.
"""

import json
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from discoagent.agent.context import Context
from discoagent.agent.stored.cluster_mark import ClusterMark
from discoagent.core.effects import StateChanged
from discoagent.core.entry import ReplicaId
from discoagent.core.peer import PRESENT


class _Gateway(NamedTuple):
    incarnation: int
    absent_since_ms: int | None  # when this agent first missed it, by the wall clock


class KnownGateways:
    """Keeps each other gateway until it is forgotten, by an operator or after `forget_after`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._driver, self._replica = context.driver, context.driver.replica
        self._cluster = context.cluster_mark
        self._gateways: dict[str, _Gateway] = {}
        self.datacenters: list[str] = []  # the others, as a gateway last reported them
        with suppress(ValueError, TypeError):  # there is no record, or a damaged one
            self._restore(context.store.gateways)
        self._driver.on(StateChanged, self._on_state_changed)

    def _restore(self, stored: str) -> None:
        mark, gateways, datacenters, *_ = json.loads(stored)
        if not self._cluster.has_moved_from(ClusterMark.parse(str(mark))):
            self._gateways = {
                str(node): _Gateway(int(incarnation), None if since is None else int(since))
                for node, incarnation, since, *_ in gateways
                if node != self._replica.id.node
            }
            self.datacenters = list(map(str, datacenters))

    def names(self) -> list[str]:
        """Return the sorted names of all gateways, including this node if it is one."""
        self.update()
        return sorted({*self._gateways, *self._replica.gateways()})

    def has_any(self) -> bool:
        """Return whether the cluster has a gateway, present or not."""
        return bool(self._gateways or self._context.config.gateway or self._replica.gateways())

    def forget(self, node: str) -> bool:
        """Drop a gateway that an operator forgets; return whether it was known."""
        if self._gateways.pop(node, None) is None:
            return False
        self.update()
        return True

    def update(self, datacenters: Iterable[str] | None = None) -> None:
        """Follow the replica, and store any change. `datacenters` are newly reported names."""
        members = set(self._replica.gateways()) - {self._replica.id.node}
        nodes = sorted(members.union(self._gateways))
        found = ((node, self._follow(node, is_member=node in members)) for node in nodes)
        self._gateways = {node: it for node, it in found if it is not None}
        if not self._gateways:
            self.datacenters = []
        elif datacenters is not None:
            self.datacenters = sorted(datacenters)
        self._context.store.know_gateways(self._to_text() if self._gateways else "")

    def _follow(self, node: str, *, is_member: bool) -> _Gateway | None:
        """Return the current record of a gateway; None if it is no longer one."""
        now_ms, view = self._driver.wall_ms(), self._replica.member(node)
        known = self._gateways.get(node)
        since_ms = min(now_ms, (known and known.absent_since_ms) or now_ms)
        if is_member and view is not None:
            return _Gateway(view.replica.incarnation, None if view.state in PRESENT else since_ms)
        assert known is not None
        if view is None:
            is_over = self._replica.is_asked_to_forget(ReplicaId(node, known.incarnation))
        else:  # a chain that has yet to arrive says nothing about the role
            is_over = view.record is not None
        if is_over or now_ms - since_ms >= self._replica.timing.forget_after * 1000:
            return None
        return _Gateway(known.incarnation, since_ms)

    def _to_text(self) -> str:
        mark = self._context.cluster_mark
        if not mark.has_moved_from(self._cluster):  # else the next incarnation must see the move
            self._cluster = mark
        gateways = [(node, *it) for node, it in self._gateways.items()]
        return json.dumps([self._cluster.to_text(), gateways, self.datacenters])

    def _on_state_changed(self, change: StateChanged) -> None:
        if change.by_operator:
            self.forget(change.replica.node)
        elif change.replica.node in self._gateways:
            self.update()
