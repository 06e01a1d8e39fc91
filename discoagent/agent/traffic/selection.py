"""The instances that selectors select, as far as this agent knows them."""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from discoagent.agent.local_api.queries import body_of
from discoagent.core.effects import NodeState
from discoagent.core.entry import Entry, Kind
from discoagent.core.replica import Replica
from discoagent.core.traffic import Action, Rule, RuleMap, Selector
from discoagent.model.instance import USABLE_STATES, packed_contact


class Group(NamedTuple):
    """Instances that no rule can tell apart, and that have the same state."""

    service: str
    node: str
    tags: tuple[str, ...]
    state: str | None  # None: they are hidden, because their node is down

    def is_in(self, selector: Selector) -> bool:
        """Return whether a selector selects them."""
        return selector.selects(self.service, self.node, self.tags)


class Selection:
    """Answers the questions of one request. It caches, so it must not outlast a turn."""

    def __init__(self, replica: Replica, rules: RuleMap) -> None:
        self._replica, self._rules = replica, rules
        self._groups: dict[tuple[str, str], Counter[Group]] = {}

    def of(self, selector: Selector) -> Counter[Group]:
        """Count the selected instances, with the last known ones of nodes that are down."""
        place = selector.service, selector.node
        if place not in self._groups:
            self._groups[place] = Counter(self._read(*place))
        return Counter({it: n for it, n in self._groups[place].items() if it.is_in(selector)})

    def rules_of(self, group: Group, action: Action | None = None) -> list[Rule]:
        """Return the rules in force that select a group, optionally those of one action."""
        found = self._rules.selecting(group.service, group.node, group.tags)
        return [it for it in found if action in (None, it.action)]

    def usable(self, selector: Selector) -> list[Group]:
        """Return the usable groups. A pause counts even if its node has not applied it yet."""
        found = (it for it in self.of(selector) if it.state in USABLE_STATES)
        return [it for it in found if not self.rules_of(it, Action.PAUSE)]

    def is_kept(self, group: Group) -> bool:
        """Return whether a group is visible, although its node is down."""
        peer = self._replica.peer(group.node)
        return bool(group.state and peer and peer.state is NodeState.DOWN)

    def _read(self, service: str, node: str) -> Iterable[Group]:
        places = self._replica.places(Kind.SERVICE, (service,) if service else (), node or None)
        yield from (_group(holder, entry) for _, _, holder, entry in places)
        for holder, entry in self._replica.of_down_nodes(Kind.SERVICE, service, node):
            yield _group(holder, entry)._replace(state=None)


def _group(node: str, entry: Entry) -> Group:
    state, _, _, tags, _, _ = packed_contact(body_of(entry))
    return Group(entry.name, node, tuple(tags), state)
