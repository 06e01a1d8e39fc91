"""`[http]` and `[dns]`: the settings of the doors, which stand in the agent's own files. Pure.

    [http]
    listen = "127.0.0.1:8500"      # Consul's port, which its clients use by default
    token_file = ""                # a file with the token that requests must carry
    write = true                   # false: PUT and DELETE are refused
    hosts = []                     # names that the `Host` header may have, besides this host's own
    datacenter = "dc1"             # the name that Consul's clients see
    max_stale = "5m"               # for which it answers while the agent is away
    [dns]
    listen = "127.0.0.1:8600"
    domains = ["disco.internal", "consul"]
    ttl = "0s"
    allow = []                     # networks, besides loopback, that may ask
    max_stale = "5m"

The agent ignores both tables; `discoagent --check-config` checks them.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from discoagent import endpoints

MAX_STALE = 300.0  # seconds


@dataclass(frozen=True, slots=True)
class HttpSettings:
    """The settings of `discoagent-http`."""

    listen: str = "127.0.0.1:8500"
    token_file: str = ""
    write: bool = True
    hosts: tuple[str, ...] = ()
    datacenter: str = "dc1"
    max_stale: float = MAX_STALE

    def problems(self) -> Iterator[str]:
        """Yield a sentence for each combination of values that cannot be used."""
        if _exposed(self.listen) and not self.token_file:
            yield (
                f"http.listen {self.listen} is open to other hosts, which requires a token; set "
                "http.token_file to the path of a file that contains one"
            )


@dataclass(frozen=True, slots=True)
class DnsSettings:
    """The settings of `discoagent-dns`; `ttl` in seconds."""

    listen: str = "127.0.0.1:8600"
    domains: tuple[str, ...] = ("disco.internal", "consul")
    ttl: float = 0.0
    allow: tuple[str, ...] = ()
    max_stale: float = MAX_STALE

    def problems(self) -> Iterator[str]:
        """Yield a sentence for each combination of values that cannot be used."""
        if _exposed(self.listen) and not self.allow:
            yield (
                f"dns.listen {self.listen} is open to other hosts; set dns.allow to the networks "
                'that may ask, such as ["10.0.0.0/8"]'
            )


DoorSettings = HttpSettings | DnsSettings
DOORS: dict[str, type[HttpSettings] | type[DnsSettings]] = {
    "http": HttpSettings,
    "dns": DnsSettings,
}


def _exposed(listen: str) -> bool:
    """Return whether other hosts may reach an address: all but loopback."""
    return not endpoints.is_loopback(endpoints.parse(listen, any_port=True, port_max=65_535).host)
