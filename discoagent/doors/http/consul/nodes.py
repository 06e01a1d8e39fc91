"""The nodes as Consul shows them."""

from collections.abc import Iterator, Sequence

from discoagent.doors.follower import Follower
from discoagent.doors.http.answers import (
    InstanceTexts,
)
from discoagent.doors.http.consul import shapes
from discoagent.model.instance import Instance, Json, Member


class Nodes:
    """The nodes that are up."""

    def __init__(self, follower: Follower, datacenter: str) -> None:
        self._follower = follower
        self._datacenter = datacenter
        self._members: Sequence[Member] | None = None
        self._shown: Sequence[tuple[object, ...]] = ()  # what `by_name` is made of
        self._nodes_index = 0  # of the last change of the nodes
        self.by_name: dict[str, Json] = {}
        self.caches: list[InstanceTexts] = []

    def look(self) -> int:
        """Update the nodes; return the index of their last change.

        The cached instances contain them, so they are dropped on a change.
        """
        if self._members is not self._follower.members:
            self._members = self._follower.members
            present = [it for it in self._members if it.state in shapes.SHOWN]
            shown = [(it.node, it.address, it.labels) for it in present]
            if shown != self._shown or not self._nodes_index:
                self._shown, self._nodes_index = shown, self._follower.index
                self.by_name = {it.node: self._node(it) for it in present}
                for texts in self.caches:
                    texts.clear()
        return self._nodes_index

    def _node(self, member: Member) -> Json:
        host = member.address.rpartition(":")[0].strip("[]")
        return shapes.node_json(member.node, host, member.labels, self._datacenter)

    def of(self, instance: Instance) -> Json:
        """Return the node of an instance."""
        known = self.by_name.get(instance.node)
        return known or shapes.node_json(instance.node, instance.address, {}, self._datacenter)


def own(follower: Follower) -> Iterator[Instance]:
    """Yield the instances of this node."""
    node = follower.node
    return (it for it in follower.instances() if it.node == node)


def instances(follower: Follower, name: str) -> list[Instance]:
    """Return the instances of a service, also if the name has letters of another case."""
    if found := follower.instances(name):
        return found
    names = (it for it in follower.names() if it.lower() == name.lower())
    return [it for each in names for it in follower.instances(each)]
