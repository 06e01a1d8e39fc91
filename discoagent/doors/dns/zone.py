"""The names that the DNS door knows, and the addresses behind them. Pure.

`manual/dns.md` lists the forms of names. The zone reads the instances of the follower, whose events
outdate what it has made of them. Its queries are the labels before the domain, in lower case.
"""

import socket
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property, lru_cache

from discoagent import endpoints
from discoagent.doors.dns import forms
from discoagent.doors.dns.forms import Elsewhere, Labels, cuts, is_srv, readings
from discoagent.doors.location import Location
from discoagent.model.instance import Instance, Member, ServiceEvent

STRING_BYTES_MAX = 255  # of a string in a TXT record
NAMES_MAX = 256  # host names that are resolved for one answer
WEIGHT_MAX = 65_535
NO_STRING = b"\0"  # a TXT record has at least one, which may be empty
MADE_MAX = 4_000  # instances whose records are cached
PACKED_BYTES = {4: socket.AF_INET, 16: socket.AF_INET6}
PRESENT = frozenset({"alive", "suspect", "restarting"})

Read = Callable[[str], Sequence[Instance]]
"""Return the instances of the services that have a name in any case."""


class Hosts:
    """The usable instances or the node behind a name, as the contents of records."""

    current = False
    """True as long as the zone would return the same object for the same name."""

    def __init__(
        self,
        instances: Iterable[Instance] = (),
        addresses: Iterable[str] = (),
        labels: Mapping[str, str] | None = None,
    ) -> None:
        """`addresses` and `labels` without `instances` are those of a node, which has no port."""
        self._labels = labels or {}
        self._instances = instances
        self._addresses = addresses

    def expire(self) -> None:
        """Drop all data, because the zone has changed, and a cache may still refer to this."""
        vars(self).clear()

    @cached_property
    def _distinct(self) -> list[str | bytes]:
        addresses = self._addresses or (it.address for it in self._instances)
        return list(dict.fromkeys(map(packed, addresses)))

    @cached_property
    def ipv4(self) -> list[bytes]:
        """The packed IPv4 addresses, each once."""
        return [it for it in self._distinct if isinstance(it, bytes) and len(it) == 4]

    @cached_property
    def ipv6(self) -> list[bytes]:
        """The packed IPv6 addresses, each once."""
        return [it for it in self._distinct if isinstance(it, bytes) and len(it) == 16]

    @cached_property
    def names(self) -> list[str]:
        """The addresses that are host names, each once, and at most `NAMES_MAX`.

        The hash of a text differs by process, so each door selects others, and keeps to them.
        """
        names = {canonical(it): it for it in self._distinct if isinstance(it, str)}
        return sorted(names.values(), key=hash)[:NAMES_MAX]

    @property
    def empty(self) -> bool:
        """True if there is no address of any kind."""
        return not self._distinct

    @cached_property
    def alias(self) -> str | None:
        """The host name that is the only address, or None."""
        return self.names[0] if len(self.names) == 1 and not (self.ipv4 or self.ipv6) else None

    @cached_property
    def ports(self) -> list[tuple[int, int, str | bytes]]:
        """Each distinct port with its address, packed or a host name, behind its highest weight."""
        weights: dict[tuple[int, str | bytes], int] = {}
        for it in self._instances:
            if it.port is not None:
                place = it.port, packed(it.address)
                weights[place] = max(_weight(it), weights.get(place, 0))
        return [(weight, *place) for place, weight in weights.items()]

    @cached_property
    def texts(self) -> list[bytes]:
        """Each meta, or each label, as strings `k=v`, without those that are too long for DNS."""
        labels = filter(None, (_strings({key: value}) for key, value in self._labels.items()))
        metas = (_strings(it.meta) or NO_STRING for it in self._instances)
        return list(dict.fromkeys((*labels, *metas)))


@lru_cache(maxsize=4_096)
def packed(address: str) -> str | bytes:
    """Return an IP address as bytes, and a host name as it is."""
    try:
        return endpoints.parse_ip(address).packed
    except ValueError:
        return address


def canonical(name: str) -> str:
    """Return a host name in lower case and without a final dot."""
    return name.lower().removesuffix(".")


def _strings(meta: Mapping[str, str]) -> bytes:
    """Return the contents of a TXT record."""
    strings = [f"{key}={value}".encode() for key, value in meta.items()]
    short = [bytes((len(it),)) + it for it in strings if len(it) <= STRING_BYTES_MAX]
    return b"".join(short)


def _weight(instance: Instance) -> int:
    weights = instance.weights
    if weights is None:
        return 1
    return min(weights["warning" if instance.state == "warning" else "passing"], WEIGHT_MAX)


class _Selection:
    """Some instances of a name, read anew for each iteration, so that no cache holds them."""

    __slots__ = ("_name", "_read", "_tag")

    def __init__(self, read: Read, name: str, tag: str | None) -> None:
        self._read, self._name, self._tag = read, name, tag

    def __iter__(self) -> Iterator[Instance]:
        tag = self._tag
        return (it for it in self._read(self._name) if it.usable and (tag is None or _has(it, tag)))


class _Service:
    """What was made of the instances of one name. Services that differ only by case share it."""

    def __init__(self, read: Read, name: str) -> None:
        self._read, self.name = read, name
        self.hosts: dict[str | None, Hosts] = {}  # by tag; made when asked for

    def expire(self) -> None:
        """Outdate the hosts, to which a cache may still refer."""
        for hosts in self.hosts.values():
            hosts.expire()

    @cached_property
    def tags(self) -> frozenset[str]:
        """The tags of all instances, in lower case."""
        return frozenset(tag.lower() for it in self._read(self.name) for tag in it.tags)

    @cached_property
    def ids(self) -> frozenset[str]:
        """The ids of all instances, in lower case."""
        return frozenset(it.id.lower() for it in self._read(self.name))


class Zone:
    """All names below a domain."""

    def __init__(
        self,
        read: Read,
        server: Sequence[str] = (),
        assumed: Callable[[str], None] = lambda _: None,
        stays: Callable[[str], None] = lambda _: None,
    ) -> None:
        """`server`: the addresses of `ns`, the name of the server itself.

        While the datacenter has no name, `assumed` is called with each label that is taken for it.
        With a gateway, `stays` is called with the service of each failover that ends here.
        """
        self._suffixes: Sequence[Labels] = ()  # the ends of names that stand for this datacenter
        self._gateway = False
        self._assumed, self._stays = assumed, stays
        self._server = Hosts(addresses=server)
        self._read = read
        self._services: dict[str, dict[str, int]] = {}  # instances, by last label, then by name
        self._made: OrderedDict[str, _Service] = OrderedDict()  # the least recent first
        self._made_count = 0  # of their instances
        self._members: Sequence[Member] = ()
        self._nodes: tuple[Sequence[Member], dict[str, Hosts]] = ((), {})  # by name
        self._kinds: Mapping[str, Callable[[list[str]], Hosts | None]] = {
            "service": self._service,
            "instance": self._instance,
            "node": self._node,
            "addr": _address,
            forms.FAILOVER: self._untagged,
        }

    # -- changes -----------------------------------------------------------------------------------

    def apply(self, event: ServiceEvent) -> None:
        """Apply an event of the follower."""
        about = event.instance or event.before
        if about is not None:
            self.count(about.service, (event.kind == "added") - (event.kind == "removed"))

    def count(self, service: str, step: int) -> None:
        """Take note that a service has changed, and has so many more instances."""
        name = service.lower()
        last = name.rpartition(".")[2]
        self._drop(name)
        counts = self._services.setdefault(last, {})
        counts[name] = counts.get(name, 0) + step
        if not counts[name]:
            del counts[name]
            if not counts:
                del self._services[last]

    def _drop(self, name: str) -> None:
        """Drop what was made of the instances of a name."""
        if (service := self._made.pop(name, None)) is not None:
            service.expire()
            self._made_count -= self._count(name)

    def _count(self, name: str) -> int:
        return self._services.get(name.rpartition(".")[2], {}).get(name, 0)

    def trim(self) -> None:
        """Drop the records of the services that were not asked for lately, beyond `MADE_MAX`.

        Hosts that `find` has returned may be unusable afterwards.
        """
        while self._made_count > MADE_MAX and len(self._made) > 1:
            self._drop(next(iter(self._made)))

    def take_members(self, members: Sequence[Member]) -> None:
        """Replace the nodes."""
        self._members = members

    def take_location(self, location: Location) -> None:
        """Replace the names of this datacenter."""
        named = [tuple(it.lower().split(".")) for it in location.names]
        self._suffixes = [suffix for it in named for suffix in (it, (*it, "dc"))]
        self._gateway = location.gateway
        for name in list(self._made):  # cached answers may be for another datacenter now
            self._drop(name)

    # -- queries -----------------------------------------------------------------------------------

    def find(self, labels: Sequence[str]) -> Hosts | None:
        """Return the hosts behind a name, in lower case and without its domain.

        None: the name does not exist. `NO_HOSTS`, or hosts without addresses: it exists, but has no
        usable instance, or only longer names exist.
        """
        if not labels:
            return NO_HOSTS
        return self._in_datacenter(tuple(labels)) if self._suffixes else self._in_any(labels)

    def elsewhere(self, labels: Labels, found: Hosts | None) -> Elsewhere | None:
        """Return what to ask other datacenters about a name, given the result of `find`."""
        if not self._gateway or not (found is None or found.empty):
            return None
        return forms.elsewhere(labels, self._suffixes, exists=found is not None)

    def has_no_path(self, labels: Labels) -> bool:
        """Return whether a name has the form of one in another datacenter, without a gateway."""
        if labels and labels[-1] == "dc":
            labels = labels[:-1]
        if self._gateway or not self._suffixes or len(labels) < 3 or labels[-1] in self._kinds:
            return False
        return labels[-2] in self._kinds and all(labels[-len(it) :] != it for it in self._suffixes)

    def _in_datacenter(self, labels: tuple[str, ...]) -> Hosts | None:
        """Find a name that has this datacenter or none. A datacenter may be called `node`, too."""
        found = self._local(labels)
        for suffix in self._suffixes:
            if found is not None and found is not NO_HOSTS:
                break
            if suffix[-len(labels) :] == labels:
                found = NO_HOSTS
            elif labels[-len(suffix) :] == suffix:
                found = self._local(labels[: -len(suffix)]) or found
        return found

    def _in_any(self, labels: Sequence[str]) -> Hosts | None:
        """Find a name with any datacenter, or none."""
        if labels[-1] == "dc":
            labels = labels[:-1]
            if len(labels) < 2:
                return NO_HOSTS
        if labels[-1] in self._kinds or is_srv(labels):
            return self._local(labels)
        if len(labels) == 1:
            return self._local(labels) or NO_HOSTS  # a datacenter, which has names below it
        if labels[-2] in self._kinds:
            self._assumed(labels[-1])
        return self._local(labels[:-1])

    def _local(self, labels: Sequence[str]) -> Hosts | None:
        """Find a name without a datacenter."""
        if is_srv(labels):
            return self._service(list(labels))
        *names, kind = labels
        if kind not in self._kinds:
            return self._server if kind == "ns" and not names else None
        return self._kinds[kind](names) if names else NO_HOSTS

    def _node(self, labels: list[str]) -> Hosts | None:
        if self._nodes[0] is not self._members:
            named = {it.node.lower(): _hosts_of(it) for it in sorted(self._members, key=_rank)}
            self._nodes = self._members, named
        name = ".".join(labels)
        return self._nodes[1].get(name) or _hosts_of_longer(name, self._nodes[1])

    def _service(self, labels: list[str]) -> Hosts | None:
        for tag, name in readings(labels):
            if (found := self._tagged(name, tag)) is not None:
                return found
        return self._longer(labels, lambda service: service.tags) or self._longer_srv(labels)

    def _untagged(self, labels: list[str]) -> Hosts | None:
        service = forms.untagged(labels)
        found = self._tagged(service, None)
        if self._gateway and found is not None and not found.empty:
            self._stays(service)
        return found or self._longer(labels, lambda _: ()) or self._longer_srv(labels)

    def _instance(self, labels: list[str]) -> Hosts | None:
        for named, name in cuts(labels):
            service = self._named(name)
            if service is not None and named in service.ids:
                found = (it for it in self._read(service.name) if it.id.lower() == named)
                return Hosts([it for it in found if it.usable])
        if self._named(".".join(labels)):
            return NO_HOSTS
        return self._longer(labels, lambda service: service.ids)

    def _named(self, name: str) -> _Service | None:
        name = forms.service_of(name)
        if name in self._made:
            self._made.move_to_end(name)
        elif count := self._count(name):
            self._made[name] = _Service(self._read, name)
            self._made_count += count
        return self._made.get(name)

    def _tagged(self, name: str, tag: str | None) -> Hosts | None:
        """Return the usable instances of a service with a tag; None if no instance has it."""
        service = self._named(name)
        if service is None:
            return None
        if tag in service.hosts:
            return service.hosts[tag]
        if tag is not None and tag not in service.tags:
            return None  # not cached, because a client may ask for any tag
        hosts = service.hosts[tag] = Hosts(_Selection(self._read, service.name, tag))
        hosts.current = True
        return hosts

    def _longer(
        self, labels: list[str], words: Callable[[_Service], Collection[str]]
    ) -> Hosts | None:
        """Return no hosts if only longer names end with these labels, which then exist (RFC 8020).

        Resolvers that ask for one more label at a time would stop at a name that does not exist.
        `words`: the tags or the ids of a service, which may contain dots.
        """
        if len(labels) == 1 and labels[0].startswith("_"):
            return NO_HOSTS  # `_tcp`
        if found := _hosts_of_longer(".".join(labels), self._services.get(labels[-1], ())):
            return found
        services = ((end, self._named(name)) for end, name in cuts(labels))
        longer = (_hosts_of_longer(end, words(service)) for end, service in services if service)
        return next(filter(None, longer), None)

    def _longer_srv(self, labels: list[str]) -> Hosts | None:
        """Return no hosts for the end of a name of RFC 2782: `prod._tcp` of `_db.prod._tcp`."""
        *names, last = labels
        if not names or not last.startswith("_"):
            return None
        end = ".".join(names)
        longer = (name for name in self._services.get(names[-1], ()) if name.endswith(f".{end}"))
        services = filter(None, map(self._named, longer))
        return NO_HOSTS if any(last == "_tcp" or last[1:] in it.tags for it in services) else None


NO_HOSTS = Hosts()
FAILED = Hosts()
"""Stands for hosts that are not known, because their datacenter could not be asked."""


def _hosts_of_longer(name: str, known: Iterable[str]) -> Hosts | None:
    """Return no hosts if a known name only ends with this one, else None."""
    end = f".{name}"
    return NO_HOSTS if any(it.endswith(end) for it in known) else None


def _has(instance: Instance, tag: str) -> bool:
    return any(it.lower() == tag for it in instance.tags)


def _rank(member: Member) -> tuple[bool, bool, str]:
    """Of nodes whose names differ only by case the highest has the name, the same at each door."""
    return member.state in PRESENT, member.state == "alive", member.node


def _hosts_of(member: Member) -> Hosts:
    if member.state not in PRESENT:
        return Hosts()
    return Hosts(addresses=[host_of(member)], labels=member.labels)


def host_of(member: Member) -> str:
    """Return the address of a node, without its port."""
    return member.address.rpartition(":")[0].strip("[]")


def _address(labels: list[str]) -> Hosts | None:
    """Read an address in hexadecimal, the target of SRV records."""
    try:
        raw = bytes.fromhex(labels[0]) if len(labels) == 1 else b""
        return Hosts(addresses=[socket.inet_ntop(PACKED_BYTES[len(raw)], raw)])
    except (KeyError, ValueError):
        return None
