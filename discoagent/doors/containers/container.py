"""A container as Docker's API describes it. Pure.

Engines send null, "" or nothing for a field without a value.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import NamedTuple, Self

from discoagent.model.check import CRITICAL, PASSING, PENDING
from discoagent.model.instance import JsonView

PREFIX = "SERVICE_"
RUNNING, PAUSED, STOPPING = "running", "paused", "stopping"  # only podman has the last
WITH_PROCESS = frozenset({RUNNING, PAUSED, STOPPING})
STARTING, HEALTHY, UNHEALTHY = "starting", "healthy", "unhealthy"
NOT_HEALTHY = (STARTING, UNHEALTHY)
VERDICTS = (UNHEALTHY, HEALTHY)  # the worse one first
ONE_OFF = "com.docker.compose.oneoff"  # a label, which `docker compose run` sets to True


class Binding(NamedTuple):
    """A published port: `inner` in the container, `address` and `port` on the host.

    `address` is "" for all addresses of IPv4 and IPv6.
    """

    inner: int
    protocol: str
    address: str
    port: int


class Summary(NamedTuple):
    """The facts in a list of containers whose change calls for an inspection.

    `health` is one of NOT_HEALTHY, or "".
    """

    names: tuple[str, ...]
    status: str
    health: str
    ports: frozenset[tuple[object, ...]]
    has_network: bool

    @classmethod
    def of(cls, row: JsonView, health: str) -> Self:
        """Read a row of `/containers/json`."""
        ports = frozenset(tuple(it.values()) for it in row.get("Ports") or ())
        return cls(tuple(row.get("Names") or ()), row["State"], health, ports, _has_network(row))


class Container(NamedTuple):
    """An inspected container.

    `started` is in seconds since the epoch. `health` is "" without a HEALTHCHECK. `settings` are
    the labels and variables that begin with PREFIX, without it and in upper case. `requested` are
    the inner ports of `-p`, and `exposed` also those of EXPOSE, each with its protocol.
    `asks_for_ports`: by `-p`, or by `-P` with EXPOSE.
    """

    id: str
    name: str
    status: str
    pid: int
    started: float
    health: str
    settings: Mapping[str, str]
    bindings: tuple[Binding, ...]
    host_network: bool
    requested: Mapping[int, str]
    exposed: Mapping[int, str]
    is_one_off: bool
    asks_for_ports: bool

    @classmethod
    def of(cls, answer: JsonView, *, is_podman: bool = False) -> Self:
        """Read the answer of `/containers/ID/json`."""
        state, config = answer["State"], answer.get("Config") or {}
        health = (state.get("Health") or {}).get("Status") or ""
        variables = (it.partition("=")[::2] for it in config.get("Env") or ())
        labels, host = config.get("Labels") or {}, answer.get("HostConfig") or {}
        given = (*variables, *labels.items())  # a label wins
        ports = (answer.get("NetworkSettings") or {}).get("Ports") or {}
        if is_podman and host.get("NetworkMode") == "bridge" and not _has_network(answer):
            ports = {}  # it still lists them after `podman network disconnect`
        all_published = host.get("PublishAllPorts") and config.get("ExposedPorts")
        started = state.get("StartedAt")
        return cls(
            id=answer["Id"],
            name=answer["Name"].removeprefix("/"),
            status=state["Status"],
            pid=int(state.get("Pid") or 0),
            started=datetime.fromisoformat(started).timestamp() if started else 0.0,
            health="" if health == "none" else health,
            settings={
                name.removeprefix(PREFIX).upper(): (value or "").strip()
                for name, value in given
                if name.startswith(PREFIX)
            },
            bindings=tuple(
                _binding(inner, it, is_podman=is_podman)
                for inner, published in ports.items()
                for it in published or ()
                if int(it.get("HostPort") or 0)
            ),
            host_network=host.get("NetworkMode") == "host",
            requested=_protocols(host.get("PortBindings") or ()),
            exposed=_protocols(config.get("ExposedPorts") or ()),
            is_one_off=labels.get(ONE_OFF) == "True",
            asks_for_ports=bool(host.get("PortBindings") or all_published),
        )

    @property
    def condition(self) -> str:
        """One word for its status and its health."""
        return self.health if self.status == RUNNING and self.health else self.status

    @property
    def state(self) -> str:
        """The state of its instances."""
        if self.status != RUNNING or self.health == UNHEALTHY:
            return CRITICAL
        return PENDING if self.health == STARTING else PASSING


def _has_network(container: JsonView) -> bool:
    return bool((container.get("NetworkSettings") or {}).get("Networks"))


def _protocols(ports: Iterable[str]) -> dict[int, str]:
    """Read ports such as `80/tcp`. If a number has several protocols, TCP counts."""
    found: dict[int, str] = {}
    for number, _, protocol in (it.partition("/") for it in ports):
        # An image may expose any text, such as a range.
        if number.isdecimal() and found.get(int(number)) != "tcp":
            found[int(number)] = protocol or "tcp"
    return found


def _binding(inner: str, published: JsonView, *, is_podman: bool) -> Binding:
    number, _, protocol = inner.partition("/")
    address = published.get("HostIp") or ""
    if is_podman and address == "0.0.0.0":  # noqa: S104 - some versions report it for none
        address = ""
    return Binding(int(number), protocol or "tcp", address, int(published["HostPort"]))
