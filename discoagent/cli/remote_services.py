"""The services of other datacenters that a template uses, each followed by a watch."""

import time
from typing import TYPE_CHECKING

from discoagent.client.calls import FIRST_VIEW_SECONDS
from discoagent.client.choice import WatchedInstances
from discoagent.errors import DiscoError, TimeoutExpired
from discoagent.model.instance import Instance

if TYPE_CHECKING:
    from discoagent.client import Disco, Watch

Key = tuple[str, str]  # datacenter, service


class RemoteServices:
    """Watches that begin when a service is first asked for. They end with the client."""

    def __init__(self, disco: "Disco") -> None:
        self._disco = disco
        self._followed: dict[Key, tuple[Watch, WatchedInstances]] = {}
        self._asked: set[Key] = set()

    def __bool__(self) -> bool:
        return bool(self._followed)

    def of(self, dc: str, service: str) -> list[Instance]:
        """Return the instances of a service, usable or not. Raises what a new watch raises."""
        key = (dc, service)
        if key not in self._followed:
            self._followed[key] = self._begin(dc, service)
        self._asked.add(key)
        return self._followed[key][1].of(service)

    def take_changes(self) -> bool:
        """Apply the events that have arrived; return whether there were any."""
        changed = False
        for key, (watch, instances) in list(self._followed.items()):
            try:
                while (event := watch.poll(0)) is not None:
                    instances.apply(event)
                    changed = True
            except DiscoError:  # the next `of` begins again, and raises the reason if it lasts
                self._end(key)
                changed = True
        return changed

    def end_unused(self) -> None:
        """End the watches of the services that were not asked for since the last call."""
        for key in self._followed.keys() - self._asked:
            self._end(key)
        self._asked.clear()

    def _end(self, key: Key) -> None:
        self._followed.pop(key)[0].close()

    def _begin(self, dc: str, service: str) -> "tuple[Watch, WatchedInstances]":
        watch, instances = self._disco.watch(service, dc=dc), WatchedInstances()
        end = time.monotonic() + FIRST_VIEW_SECONDS + self._disco.timeout
        while not instances.synced:
            event = watch.poll(max(end - time.monotonic(), 0))
            if event is None:
                watch.close()
                raise TimeoutExpired(f"the agent has not sent {service} of datacenter {dc} yet")
            instances.apply(event)
        return watch, instances
