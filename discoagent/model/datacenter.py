"""A datacenter as an agent sees it. Pure."""

from typing import Literal, NamedTuple

from discoagent.model.instance import Json

DatacenterState = Literal["local", "reachable", "stale", "unreachable"]


class Datacenter(NamedTuple):
    """One datacenter, as `discoctl datacenters -o json` shows it.

    `gateways` is the number of its gateways that answer. `error`: why it is not reached.
    """

    name: str
    state: DatacenterState
    rtt_ms: float | None = None
    heard_ms: int | None = None
    gateways: int = 0
    error: str | None = None

    def to_json(self) -> Json:
        """Return the JSON value of the contract."""
        return self._asdict()
