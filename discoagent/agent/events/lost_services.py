"""The services that have lost instances together with a node, for `why NODE`."""

from discoagent.agent.driver import Driver
from discoagent.core.effects import EntryEvent, StateChanged
from discoagent.core.entry import CauseWord, Kind
from discoagent.core.peer import PRESENT

NODES_KEPT = 1_024
_OF_A_NODE = frozenset({CauseWord.NODE_DOWN, CauseWord.NODE_LEFT, CauseWord.NODE_FORGOTTEN})


class LostServices:
    """Follows the events, and has the services of each absent node until it returns."""

    def __init__(self, driver: Driver) -> None:
        self._by_node: dict[str, set[str]] = {}
        driver.publish_to(self._on_events)
        driver.on(StateChanged, self._on_state)

    def of(self, node: str) -> list[str]:
        """Return those of a node, sorted."""
        return sorted(self._by_node.get(node, ()))

    def _on_events(self, events: list[EntryEvent]) -> None:
        for it in events:
            if it.cause.word in _OF_A_NODE and it.before and it.before.kind is Kind.SERVICE:
                self._by_node.setdefault(it.node, set()).add(it.before.name)
                if len(self._by_node) > NODES_KEPT:
                    del self._by_node[next(iter(self._by_node))]

    def _on_state(self, change: StateChanged) -> None:
        if change.after in PRESENT:
            self._by_node.pop(change.replica.node, None)
