"""What the routes of the catalog and of health read: the follower, or another datacenter."""

from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from discoagent.doors.follower import Subscriber
from discoagent.model.instance import Instance, Member


class Source(Protocol):
    """The instances and nodes of one datacenter. `Follower` describes each member."""

    index: int
    members: Sequence[Member]

    @property
    def datacenter(self) -> str:
        """Its name."""

    @property
    def node(self) -> str:
        """The name of this node; empty in another datacenter."""

    def names(self) -> list[str]:
        """Return the names of the services."""

    def spellings(self, name: str) -> list[str]:
        """Return the services that a name stands for."""

    def instances(self, service: str) -> list[Instance]:
        """Return the instances of a service."""

    def unpacking(self, services: Iterable[str]) -> Iterable[None]:
        """Prepare `instances` in steps."""

    def of_node(self, node: str) -> Iterable[Instance]:
        """Return the instances of a node."""

    def service_index(self, name: str) -> int:
        """Return the index of the last change of a service."""

    async def wait_change(self, service: str | None, after: int, timeout: float) -> int:  # noqa: ASYNC109
        """Wait for an index to change, and return it."""

    def subscribe(self, subscriber: Subscriber) -> Callable[[], None]:
        """Report each event."""
