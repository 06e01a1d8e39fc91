"""The tables `[remote]` and `[gateway]`, and the rules between their keys.

    datacenter = "east"
    [remote]
    stale_after = "4s"
    hide_after = "60s"
    failover = ["west"]
    [gateway]
    listen = "10.0.0.5:7802"
    key_file = "/etc/discoagent/wan.key"
    export = ["web", "api-*"]
    export_topics = ["room:*"]
    [[gateway.remote]]
    name = "west"
    addresses = ["10.1.0.5:7802"]

Durations are in seconds.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from discoagent import endpoints
from discoagent.core.limits import REMOTES_MAX
from discoagent.core.names import is_label
from discoagent.errors import shorten

STALE_AFTER_MIN = 3.0  # an answer may take 1 s, and a lost question is repeated after 2 s
ADDRESSES_MAX = 8  # of one remote datacenter


@dataclass(frozen=True, slots=True)
class RemoteSettings:
    """How an agent treats the data of other datacenters."""

    stale_after: float = 4.0
    hide_after: float = 60.0
    failover: tuple[str, ...] = ()

    def problems(self, own: str) -> Iterator[str]:
        """Yield a sentence for each combination that cannot be used in the datacenter `own`."""
        if self.hide_after <= self.stale_after:
            yield (
                f"remote.hide_after ({self.hide_after:g} s) must be longer than "
                f"remote.stale_after ({self.stale_after:g} s)"
            )
        if own.lower() in self.failover:
            yield (
                f"remote.failover has {own.lower()}, which is this datacenter; remove it, because "
                "local instances always come first"
            )


@dataclass(frozen=True, slots=True)
class RemoteGateways:
    """The gateways of another datacenter. Without a `key_file` they have that of this gateway."""

    name: str
    addresses: tuple[str, ...]
    key_file: str | None = None
    key_file_tried: str | None = field(default=None, compare=False)  # where it was sought first


@dataclass(frozen=True, slots=True)
class GatewaySettings:
    """What a gateway offers to other datacenters, and which of them it reads."""

    key_file: str
    listen: str | None = None
    export: tuple[str, ...] = ()
    export_topics: tuple[str, ...] = ()
    remote: tuple[RemoteGateways, ...] = ()
    key_file_tried: str | None = field(default=None, compare=False)

    def problems(self, own: str, bind: str) -> Iterator[str]:
        """Yield a sentence for each combination that cannot be used.

        `own` is the name of the datacenter, `bind` the address of the mesh.
        """
        if not self.key_file:
            yield (
                "gateway.key_file is required: set it to a key that the gateways of all "
                "datacenters share (`discoctl keygen` creates one)"
            )
        if not is_label(own):
            yield (
                f"gateway: the name {shorten(own)} of http.datacenter is no DNS label, which other "
                "datacenters need; set `datacenter`"
            )
        if self.listen is None and (self.export or self.export_topics):
            yield "gateway.listen is required, or no other datacenter can read the exports"
        if self.listen is not None and _collides(self.listen, bind):
            yield (
                f"gateway.listen {self.listen} is in use by the mesh, which has the port of bind "
                f"{bind} and the next one; choose another port"
            )
        yield from self._problems_of_remotes(own)

    def _problems_of_remotes(self, own: str) -> Iterator[str]:
        if len(self.remote) > REMOTES_MAX:
            yield f"gateway.remote must be at most {REMOTES_MAX} tables, not {len(self.remote)}"
            return
        for remote in self.remote:
            if remote.name == own.lower():
                yield (
                    f"gateway.remote {remote.name} has the name of this datacenter; remove it, or "
                    "set another `datacenter`"
                )
            if not remote.addresses:
                yield f"gateway.remote {remote.name} needs the addresses of its gateways"


def _collides(listen: str, bind: str) -> bool:
    ours, mesh = endpoints.parse(listen, port_max=65_535), endpoints.parse(bind, any_port=True)
    if mesh.port == 0 or ours.port - mesh.port not in (0, 1):
        return False
    return ours.host == mesh.host or any(endpoints.is_wildcard(it.host) for it in (ours, mesh))
