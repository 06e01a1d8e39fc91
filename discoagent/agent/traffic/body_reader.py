"""Reads the bodies of instances for the core, to which they are opaque."""

from collections.abc import Iterable, Iterator

from discoagent.core.entry import Entry
from discoagent.core.traffic import Action, RuleMap
from discoagent.endpoints import host_of, is_literal
from discoagent.model.instance import (
    USABLE_STATES,
    body_of,
    packed_contact,
    packed_state,
    packed_tags,
)


class BodyReader:
    """The `InstanceReader` of the agent."""

    def __init__(self, rules: RuleMap) -> None:
        self._rules = rules

    def is_paused(self, node: str, instance: Entry) -> bool:
        """Return whether a traffic rule pauses an instance."""
        if not self._rules.of_place(instance.name, node):
            return False
        found = self._rules.selecting(instance.name, node, packed_tags(body_of(instance)))
        return any(it.action is Action.PAUSE for it in found)

    def is_usable(self, instance: Entry) -> bool:
        """Return whether an instance may get calls."""
        return packed_state(body_of(instance)) in USABLE_STATES

    def tags(self, instance: Entry) -> set[str]:
        """Return the tags of an instance."""
        return packed_tags(body_of(instance))

    def ports(self, endpoint: str, instances: Iterable[Entry]) -> Iterator[tuple[Entry, int]]:
        """Yield the usable instances at the address of this endpoint, each with its port."""
        if not is_literal(host := host_of(endpoint)):  # a name may lead anywhere
            return
        for instance in instances:
            state, address, port, *_ = packed_contact(body_of(instance))
            if port and address == host and state in USABLE_STATES:
                yield instance, port
