"""What `Rendering` needs of the thing that makes its text. It does not need jinja2."""

from abc import ABC, abstractmethod

from discoagent.cli.commands.render.grace import GracePeriods, Snapshot

NAMES_SECONDS = 10.0  # until host names are looked up again
IN_DC = " in "  # between a service and its datacenter; names have no spaces


class Source(ABC):
    """Makes the text of a file from the instances.

    After `render`, `used` has the number of instances of each service that it names; one of
    another datacenter is `NAME in DC` there. `used_members` is True if the text depends on the
    nodes, `used_names` if on host names, and `used_services` if on the list of all services.
    """

    def __init__(self) -> None:
        self.used: dict[str, int] = {}
        self.used_members = self.used_names = self.used_services = False

    @abstractmethod
    def render(self, grace: GracePeriods) -> str:
        """Return the text, with the last instances of the empty services that `grace` protects."""

    @abstractmethod
    def snapshots(self) -> dict[str, Snapshot]:
        """Return the services that have instances in the last text."""

    @property
    def kept_lost(self) -> set[str]:
        """The empty services that have the instances of lost peers in the last text."""
        return set()

    def fault(self, error: Exception) -> str:
        """Return an error of `render` as one line. By default none is expected, so it is raised."""
        raise error
