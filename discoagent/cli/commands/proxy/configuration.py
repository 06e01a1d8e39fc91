"""haproxy's file. Of the catalog it has only names of services, IP addresses, ports and weights."""

import shlex
import socket
import string
from collections.abc import Callable, Iterable
from functools import lru_cache
from hashlib import sha256
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import override

from discoagent.cli.commands.proxy.haproxy import ADMIN_SOCKET, Layout
from discoagent.cli.commands.render.grace import GracePeriods, Snapshot
from discoagent.cli.commands.render.source import Source
from discoagent.cli.views import endpoint
from discoagent.client.choice import Shares, WatchedInstances
from discoagent.model.instance import Instance

OPEN_CALLS_MAX = 8_000  # of one service
WEIGHT_MAX = 256  # haproxy's limit
WEIGHT_EVEN = 16  # with smaller weights, `balance random` is uneven; larger ones cost memory
# By weight, but not to an instance with 1.5 times its share of the open calls, such as a hung one.
BALANCE = "  balance random(1)\n  hash-balance-factor 150\n"
# Only errors of real calls eject a server, and only a check can bring it back. That check goes to
# the proxy's own port, and so is just a timer: haproxy runs all checks after each reload, and each
# host would then connect to each instance of the cluster.
EJECTION = (
    "check addr 127.0.0.1 port {port} inter 24h fastinter 10s downinter 10s fall 1 rise 1 "
    "observe layer7 error-limit 3 on-error mark-down"
)


class _FixedPart(string.Template):
    delimiter = "@"  # haproxy's syntax has `$` and `%`


def fixed_part(port: int, directory: Path) -> str:
    """Return the text before the services. Its `description` differs if a reload is needed."""
    template = _FixedPart(Path(__file__).with_name("haproxy.cfg.in").read_text(encoding="utf-8"))
    values = {
        "port": port,
        "admin": shlex.quote(str(directory / ADMIN_SOCKET)),
        "delay": shlex.quote(str(directory / "delay.sock")),
        "bind_ipv6": f"bind [::1]:{port} v6only" if has_ipv6() else "# This host has no ::1.",
        "open_calls_max": OPEN_CALLS_MAX,
    }
    settings = template.substitute(values, digest="") + BALANCE + EJECTION
    return template.substitute(values, digest=sha256(settings.encode()).hexdigest()[:16])


def has_ipv6() -> bool:
    """Return whether this host has the address ::1."""
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


@lru_cache(maxsize=4_096)
def _ip_of(address: str) -> str | None:
    """Return the usual form of an IP address, or None if haproxy cannot call that address.

    haproxy refuses a file with a zone or an unknown host name, and takes 0.0.0.0 for itself.
    """
    try:
        ip = ip_address(address)
    except ValueError:
        return None
    if isinstance(ip, IPv6Address):
        if ip.scope_id is not None:
            return None
        ip = ip.ipv4_mapped or ip
    return None if ip.is_unspecified else str(ip)


def server_weights(instances: Iterable[Instance]) -> dict[tuple[int, str], int]:
    """Return haproxy's weight of each port and address that gets calls.

    They are sorted by port, so that the next attempt of a call goes to another host.
    """
    shares, weights = Shares(instances), dict[tuple[int, str], int]()
    for it, weight in zip(shares.instances, shares.weights, strict=True):
        if weight and it.port and (ip := _ip_of(it.address)):
            weights[it.port, ip] = max(weight, weights.get((it.port, ip), 0))
    low, high = min(weights.values()), max(weights.values())
    # The lowest weight becomes a whole number, because rounding would distort it the most.
    lowest = min(WEIGHT_EVEN, WEIGHT_MAX * low // high)
    scale = lowest / low if lowest else WEIGHT_MAX / high
    return {it: max(1, round(weights[it] * scale)) for it in sorted(weights)}


def backends(service: str, instances: Iterable[Instance], ejection: str) -> dict[str, str]:
    """Return the text of a service's two backends: `to:` ejects servers, and `all:` does not."""
    weights = server_weights(instances)
    total, main, others, plain = sum(weights.values()), [], [], []
    for (port, ip), weight in weights.items():
        server = f"{ip}:{port} {endpoint(ip, port)} weight {weight}\n"
        plain.append(f"  server {server}")
        # The others could not take the load of a server with most of the weight, so it is never
        # ejected. It gets another name, because the runtime API cannot change a server's options.
        if 2 * weight > total:
            main.append(f"  server main:{server}")
        else:
            others.append(plain[-1])
    texts = {
        f"to:{service}": [BALANCE, *main, f"  default-server {ejection}\n", *others],
        f"all:{service}": ["  balance roundrobin\n", *plain],
    }
    return {name: f"\nbackend {name}\n{''.join(lines)}" for name, lines in texts.items()}


class Configuration(Source):
    """Makes the file. It renders only the services that have changed.

    A host name has no letter case, so the spellings of a name are one service, as in DNS.
    """

    def __init__(
        self,
        fixed: str,
        instances: WatchedInstances,
        *,
        port: int,
        node: str,
        report: Callable[[str], None],
    ) -> None:
        super().__init__()
        self.used_services = True
        self._fixed = fixed
        self._ejection = EJECTION.format(port=port)
        self._instances = instances
        self._node = node
        self._report = report
        self._spellings: dict[str, set[str]] = {}  # all keys are in lower case
        self._due: set[str] = set()  # changed, or empty while the file has instances
        self._snapshots: dict[str, Snapshot] = {}
        self._backends: dict[str, str] = {}
        self._left_out: set[str] = set()  # the services that were reported for an address

    def mark_changed(self, service: str) -> None:
        """Have the next `render` look at this service."""
        self._spellings.setdefault(service.lower(), set()).add(service)
        self._due.add(service.lower())

    @override
    def render(self, grace: GracePeriods) -> str:
        due, self._due = self._due, set()
        for service in sorted(due):
            if found := self._callable(service):
                self._put(service, Snapshot(found, any(it.node != self._node for it in found)))
            elif service in grace.last:
                self._due.add(service)
                self._put(service, grace.last[service] if grace.protects(service) else None)
            else:
                self._put(service, None)
        return "".join([self._fixed, *self._backends.values()])

    @override
    def snapshots(self) -> dict[str, Snapshot]:
        return self._snapshots.copy()

    def layout(self) -> Layout:
        """Return the parts of the last text."""
        return Layout(self._fixed, self._backends.copy())

    def _put(self, service: str, snapshot: Snapshot | None) -> None:
        if snapshot is not None:
            self._snapshots[service] = snapshot
            self._backends |= backends(service, snapshot.instances, self._ejection)
        elif self._snapshots.pop(service, None):
            del self._backends[f"to:{service}"], self._backends[f"all:{service}"]

    def _callable(self, service: str) -> list[Instance]:
        """Return the usable instances with a port and an IP address; report other addresses."""
        known = self._instances.services
        if spellings := {it for it in self._spellings.pop(service, ()) if it in known}:
            self._spellings[service] = spellings
        usable = [it for name in spellings for it in known[name].values() if it.usable and it.port]
        odd = next((it for it in usable if not _ip_of(it.address)), None)
        if odd is None:
            self._left_out.discard(service)
        elif service not in self._left_out:
            self._left_out.add(service)
            self._report(
                f"{odd.name} gets no calls, because its address {odd.address} is no plain IP "
                "address; register it with one"
            )
        return [it for it in usable if _ip_of(it.address)]
