"""The endpoints behind each name, encoded once for all clients."""

import re
import secrets
from collections import OrderedDict, defaultdict
from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from functools import cached_property, lru_cache

from discoagent import endpoints
from discoagent.doors.dns.forms import readings, service_of
from discoagent.doors.dns.service import entry_of
from discoagent.doors.weights import endpoint_weights
from discoagent.doors.xds import limits, messages
from discoagent.doors.xds.messages import Address
from discoagent.doors.xds.retention import Retention
from discoagent.model.rows import ID, NAME, NODE, Row

_ENDING = re.compile(r"(?:\.service\.(?:disco\.internal|consul)\.?)?(?::[0-9]+)?\Z")
_LIST_BYTES, _ENDPOINT_BYTES = 1_200, 500  # estimates of the memory of a cached service
# A name is split only so near to its ends. No native service name has more than 64 labels.
_TAG_LABELS, _SERVICE_LABELS = 8, 64


@dataclass
class EndpointList:
    """The endpoints of a name. `left_out` has the name and address of instances that have none."""

    weights: dict[Address, int]
    left_out: tuple[tuple[str, str], ...] = ()
    has_remote: bool = False  # an endpoint is on another node
    hostnames: dict[Address, str] = field(default_factory=dict)  # shared with the next list

    @cached_property
    def encoded(self) -> bytes:
        """The localities of a ClusterLoadAssignment."""
        return messages.localities(self.weights, {})

    @cached_property
    def encoded_for_c_core(self) -> bytes:
        """The same, with a random hostname that each endpoint keeps only while it is listed.

        gRPC's C core keeps dialling the endpoints of a removed locality, and an endpoint that
        returns would inherit a backoff of up to two minutes. A new hostname gets a new subchannel.
        """
        for address in self.hostnames.keys() - self.weights.keys():
            del self.hostnames[address]
        for address in self.weights.keys() - self.hostnames.keys():
            self.hostnames[address] = f"{secrets.token_hex(4)}.invalid"
        return messages.localities(self.weights, self.hostnames)


NO_SERVICE = EndpointList({})


def meanings(name: str) -> Iterator[tuple[str | None, str]]:
    """Yield each tag, or None, and service that a name may stand for, in the order of DNS."""
    labels = _ENDING.sub("", name.lower(), count=1).split(".")
    if middle := labels[_TAG_LABELS:-_SERVICE_LABELS]:  # all splits would take quadratic time
        labels[_TAG_LABELS:-_SERVICE_LABELS] = [".".join(middle)]
    for tag, service in readings(labels):
        yield tag, service_of(service.encode().decode("latin-1"))  # it expects the bytes of a query


class _Service:
    """The instances of a service by tag, until one changes. All have the tag None."""

    def __init__(self, name: str, instances: Retention, previous: "_Service | None") -> None:
        self.is_outdated = False
        self._own_node = instances.node
        self._remote_tags: set[str | None] = set()
        self._weights: dict[str | None, list[tuple[Address, int]]] = {}
        self._left_out: defaultdict[str | None, list[tuple[str, str]]] = defaultdict(list)
        self._lists: dict[str | None, EndpointList] = {}
        for row in instances.rows(name):
            self._add(row)
        # Calls to a lost host may hang, so its instances only fill lists that would be empty.
        served = {tag for tag, weights in self._weights.items() if weights}
        for row in instances.lost_rows(name):
            self._add(row, skipped_tags=served)
        earlier = previous.hostnames if previous else {}
        self.hostnames: dict[str | None, dict[Address, str]] = {
            tag: earlier[tag] for tag in earlier.keys() & self._weights.keys()
        }
        sizes = (*map(len, self._weights.values()), *map(len, self._left_out.values()))
        self.memory = sum(_LIST_BYTES + _ENDPOINT_BYTES * it for it in sizes)

    def _add(self, row: Row, skipped_tags: Container[str | None] = ()) -> None:
        usable, address, port, weight, tags, _ = entry_of(row)
        host = _ip_address(address)
        for tag in (None, *map(str.lower, tags)):
            weights = self._weights.setdefault(tag, [])  # the tag exists, also if none is usable
            if not usable or port is None or tag in skipped_tags:
                continue
            if host is None:
                self._left_out[tag].append((f"{row[NAME]}/{row[ID]}@{row[NODE]}", address))
            else:
                weights.append(((host, port), weight))
                if row[NODE] != self._own_node:
                    self._remote_tags.add(tag)

    def tagged(self, tag: str | None) -> EndpointList | None:
        """Return the endpoints with a tag; None if no instance has it."""
        if tag not in self._lists and tag in self._weights:
            self._lists[tag] = EndpointList(
                endpoint_weights(self._weights[tag]),
                tuple(self._left_out.get(tag, ())),
                tag in self._remote_tags,
                self.hostnames.setdefault(tag, {}),
            )
        return self._lists.get(tag)


@lru_cache(maxsize=20_000)
def _ip_address(address: str) -> str | None:
    """Return an IP address in one spelling; None for what makes clients refuse a whole list."""
    if "%" in address or not endpoints.is_literal(address):
        return None
    return str(endpoints.parse_ip(address))


class Catalog:
    """The services, and the endpoints of those that were last asked for."""

    def __init__(self, instances: Retention) -> None:
        self.instances = instances
        self.generation = 0
        """Rises whenever a service appears or vanishes."""
        self.services: dict[str, int] = {}
        """The services as they are registered, each with the generation in which it appeared."""
        self._spellings: dict[str, set[str]] = {}  # by name in lower case
        self._cached: OrderedDict[str, _Service] = OrderedDict()  # the least recent first
        self._memory = 0

    def update(self) -> set[str]:
        """Apply the changes of the instances; return their services in lower case."""
        changed = self.instances.pop_changes()
        for service in changed:
            if service in self._cached:
                self._cached[service].is_outdated = True  # its hostnames are still needed
            before, now = self._spellings.pop(service, set()), self.instances.spellings(service)
            if now:
                self._spellings[service] = now
            else:
                self._evict(service)
            self.generation += now != before
            self.services.update(dict.fromkeys(now - before, self.generation))
            for gone in before - now:
                del self.services[gone]
        return changed

    def find(self, name: str) -> EndpointList:
        """Return the endpoints of a name, or `NO_SERVICE` itself."""
        for tag, candidate in meanings(name):
            if (service := self._service(candidate)) and (found := service.tagged(tag)) is not None:
                return found
        return NO_SERVICE

    def _service(self, name: str) -> _Service | None:
        cached = self._cached.get(name)
        if cached and not cached.is_outdated:
            self._cached.move_to_end(name)
        elif cached or self.instances.rows(name) or self.instances.lost_rows(name):
            self._evict(name)
            self._cached[name] = _Service(name, self.instances, cached)
            self._memory += self._cached[name].memory
            while self._memory > limits.CACHED_BYTES_MAX and len(self._cached) > 1:
                self._evict(next(iter(self._cached)))
        return self._cached.get(name)

    def _evict(self, name: str) -> None:
        if (service := self._cached.pop(name, None)) is not None:
            self._memory -= service.memory
