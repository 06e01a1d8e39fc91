"""Reverse lookups: the name of the node or of a service at an IP address. Pure."""

from collections import Counter
from collections.abc import Sequence

from discoagent.config.settings import HttpSettings
from discoagent.core.names import is_dns_name
from discoagent.doors.dns.zone import PRESENT, host_of, packed
from discoagent.model.instance import Member, ServiceEvent


class Reverse:
    """The names by address. The events of the follower change them."""

    def __init__(self, datacenter: str | None = None) -> None:
        self._datacenter = datacenter or HttpSettings().datacenter
        self._services: dict[str | bytes, Counter[str]] = {}  # the number of their instances
        self._members: Sequence[Member] = ()
        self._nodes: tuple[Sequence[Member], dict[str | bytes, list[str]]] = ((), {})

    def apply(self, event: ServiceEvent) -> None:
        """Apply an event of the follower."""
        after = None if event.kind == "removed" else event.instance
        before = event.before or (event.instance if event.kind == "removed" else None)
        if after is not None:
            self._services.setdefault(packed(after.address), Counter())[after.service] += 1
        if before is not None and (services := self._services.get(packed(before.address))):
            services[before.service] -= 1
            if services[before.service] <= 0:
                del services[before.service]
            if not services:
                del self._services[packed(before.address)]

    def take_members(self, members: Sequence[Member]) -> None:
        """Replace the nodes."""
        self._members = members

    def name(self, address: bytes, domain: str) -> str | None:
        """Return the name of a node with this address, else of a service; of several the first."""
        if self._nodes[0] is not self._members:
            self._nodes = self._members, {}
            for member in self._members:
                if member.state in PRESENT:
                    self._nodes[1].setdefault(packed(host_of(member)), []).append(member.node)
        for kind, known in (("node", self._nodes[1]), ("service", self._services)):
            for name in sorted(known.get(address, ())):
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
