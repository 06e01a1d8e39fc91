"""Counts the subscriptions of one stream as lookups and followers of their services."""

from collections.abc import Iterable

from discoagent.client.lookups import LookupBatch
from discoagent.doors.xds.catalog import EndpointList, meanings


class Followed:
    """The service behind each name whose endpoints a client gets."""

    def __init__(self, lookups: LookupBatch) -> None:
        self._lookups = lookups
        self._services: dict[str, str] = {}

    def update(self, name: str, found: EndpointList) -> None:
        """Record the endpoints of a name. Only the first ones count as a lookup."""
        before = self._services.get(name)
        service = found.service or before or self._lookups.likeliest(it for _, it in meanings(name))
        if service != before:
            self.remove([name])
            self._services[name] = service
            self._lookups.follow(service, 1)
            self._lookups.count(service, bool(found.weights))

    def remove(self, names: Iterable[str]) -> None:
        """End the subscriptions of some names."""
        for name in names:
            if (service := self._services.pop(name, None)) is not None:
                self._lookups.follow(service, -1)

    def clear(self) -> None:
        """End all subscriptions."""
        self.remove(list(self._services))
