"""The counts of lookups on one host, as clients get them. Pure."""

from typing import Literal, TypedDict

ClientVia = Literal["socket", "http", "dns", "xds"]
Via = Literal[ClientVia, "gateway"]

# In place of a service. No name has parentheses.
UNKNOWN = "(unknown)"  # names that no service has had
OTHERS = "(others)"  # services for which the table had no room


class Lookup(TypedDict):
    """The use of one service by one caller through one interface."""

    service: str
    via: Via
    caller: str
    lookups: int
    found_none: int
    last: str | None
    following: int
    unknown: bool


class Lookups(TypedDict):
    """The lookups that an agent has counted since its start: `lookups`."""

    node: str
    since: str
    lookups: list[Lookup]
