"""Queries of the commands that manage a service, and so are none of its users."""

from collections.abc import Iterable

from discoagent.client import calls
from discoagent.model.instance import Instance
lazy from discoagent.client import Disco


def inspect(disco: Disco, services: Iterable[str], node: str | None = None) -> list[Instance]:
    """Return all instances of some services."""
    return disco._inspect(calls.instances(services, node=node, all=True))  # noqa: SLF001


def inspect_one(disco: Disco, name: str) -> Instance:
    """Return an instance, as `Disco.get`."""
    return disco._inspect(calls.get(name))  # noqa: SLF001
