"""The pauses in force, for programs that retain instances which their agent has lost.

The agent has no event for an instance that it no longer lists, so they apply the rules themselves.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

from discoagent.core.traffic import Selector
from discoagent.model.instance import Instance


class Pauses:
    """The pauses among the `rules` of the operation `traffic`."""

    def __init__(self, rules: Iterable[Mapping[str, Any]] = ()) -> None:
        self.selectors = frozenset(
            Selector(it["service"] or "", tuple(it["tags"]), it["node"] or "")
            for it in rules
            if it["action"] == "pause"
        )
        self._by_place = defaultdict[tuple[str, str], list[Selector]](list)
        for selector in self.selectors:
            self._by_place[selector.service, selector.node].append(selector)

    def selects(self, instance: Instance) -> bool:
        """Return whether an instance is paused."""
        service, node = instance.service, instance.node
        places = (service, node), (service, ""), ("", node)
        selectors = (it for place in places for it in self._by_place.get(place, ()))
        return any(it.selects(service, node, instance.tags) for it in selectors)
