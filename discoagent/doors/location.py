"""The datacenter in which a door is. Pure."""

from typing import NamedTuple

from discoagent.model.instance import DEFAULT_DATACENTER, JsonView


class Location(NamedTuple):
    """The names that are set for the own datacenter, and whether its mesh has a gateway."""

    names: tuple[str, ...] = ()
    gateway: bool = False

    @property
    def name(self) -> str:
        """The name that answers show."""
        return self.names[0] if self.names else DEFAULT_DATACENTER

    def other(self, asked: str | None) -> str | None:
        """Return the name of another datacenter in lower case; None for the own, or for no name."""
        if not asked:
            return None
        own = (it.lower() for it in self.names or (DEFAULT_DATACENTER,))
        return None if asked.lower() in own else asked.lower()


def located(configured: str | None, status: JsonView, before: Location) -> Location:
    """Return the location by `http.datacenter`, if that is set, and by the status of the agent."""
    # An agent that has just started may not know its gateways yet.
    gateway = bool(status.get("gateways")) or (before.gateway and not status.get("ready"))
    of_agent = status.get("datacenter") or (DEFAULT_DATACENTER if gateway else None)
    return Location(tuple(dict.fromkeys(it for it in (configured, of_agent) if it)), gateway)
