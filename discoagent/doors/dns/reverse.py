"""Reverse lookups: the name of the node or of a service at an IP address. Pure."""

from collections import defaultdict
from collections.abc import Sequence

from discoagent.core.names import is_dns_name
from discoagent.doors.dns.hosts import packed
from discoagent.doors.location import Location
from discoagent.endpoints import host_of
from discoagent.model.instance import PRESENT_STATES, Member, ServiceEvent

BUCKETS = 1_024
COUNT_DIGITS = 8


class _Services:
    """The services at each address, as lines `ADDRESS SERVICE COUNT` in a few long texts.

    Each container has an address of its own, which in dicts would take as much as its instance.
    """

    def __init__(self) -> None:
        self._buckets: defaultdict[int, bytearray] = defaultdict(bytearray)

    def count(self, address: bytes, service: str, step: int) -> None:
        """Change the number of the instances of a service at an address."""
        lines = self._buckets[hash(address) % BUCKETS]
        head = f"\n{address.hex()} {service} ".encode()
        begin = lines.find(head)
        if begin >= 0:
            end = begin + len(head) + COUNT_DIGITS
            step += int(lines[end - COUNT_DIGITS : end])
            del lines[begin:end]
        if step > 0:
            lines += b"%b%0*d" % (head, COUNT_DIGITS, step)

    def at(self, address: bytes) -> list[str]:
        """Return the services at an address."""
        lines = self._buckets[hash(address) % BUCKETS].decode()
        return [it.partition(" ")[0] for it in lines.split(f"\n{address.hex()} ")[1:]]


class Reverse:
    """The names by address. The events of the follower change them."""

    def __init__(self) -> None:
        self._datacenter = Location().name
        self._services = _Services()
        self._members: Sequence[Member] = ()
        self._nodes: tuple[Sequence[Member], dict[str | bytes, list[str]]] = ((), {})

    def apply(self, event: ServiceEvent) -> None:
        """Apply an event of the follower."""
        for it, step in ((event.instance, 1), (event.before, -1)):
            if it is not None and isinstance(address := packed(it.address), bytes):
                self._services.count(address, it.service, step)

    def take_members(self, members: Sequence[Member]) -> None:
        """Replace the nodes."""
        self._members = members

    def take_location(self, location: Location) -> None:
        """Replace the name of this datacenter."""
        self._datacenter = location.name

    def name(self, address: bytes, domain: str) -> str | None:
        """Return the name of a node with this address, else of a service; of several the first."""
        if self._nodes[0] is not self._members:
            self._nodes = self._members, {}
            for member in self._members:
                if member.state in PRESENT_STATES:
                    host = packed(host_of(member.address))
                    self._nodes[1].setdefault(host, []).append(member.node)
        nodes = self._nodes[1].get(address, [])
        for kind, known in (("node", nodes), ("service", self._services.at(address))):
            for name in sorted(known):
                if is_dns_name(full := f"{name}.{kind}.{self._datacenter}.{domain}"):
                    return full
        return None


def address_of(labels: Sequence[str]) -> bytes | None:
    """Return the packed address of a name below `in-addr.arpa` or `ip6.arpa`, else None."""
    parts, end = labels[-3::-1], tuple(labels[-2:])
    if end == ("in-addr", "arpa") and len(parts) == 4:
        text = ".".join(parts)
    elif end == ("ip6", "arpa") and [len(it) for it in parts] == [1] * 32:
        text = ":".join("".join(parts[at : at + 4]) for at in range(0, 32, 4))
    else:
        return None
    address = packed(text)
    return address if isinstance(address, bytes) else None
