"""What the datacenters should show: the result of all operations, whatever faults lay between."""

import ipaddress
import itertools
from collections.abc import Collection
from dataclasses import dataclass
from typing import NamedTuple

SERVICES = ("web", "db", "intern")
TOPICS = ("room:1", "staff")
EXPORTED = ("web", "db", "room:1")
NETWORK = ipaddress.IPv4Address("10.200.0.0")  # nobody connects to the address of an instance


class Place(NamedTuple):
    site: str
    node: str

    def __str__(self):
        return f"{self.site}/{self.node}"


@dataclass
class Entry:
    """An instance of the service `name`, or a meta of the topic `name`.

    No `id` is used twice. `owner` says what has made the entry, and `version` changes with each
    update: it is the port of an instance, and in the meta of both.
    """

    id: str
    place: Place
    name: str
    owner: str
    version: int
    label: str  # the tag of an instance, or the key of a meta
    maint: bool = False
    critical: bool = False

    def __str__(self):
        return f"{self.name}/{self.id} ({self.owner}) on {self.place}"

    @property
    def target(self):
        return f"{self.name}/{self.id}"

    @property
    def address(self):
        return str(NETWORK + int(self.id[1:]))

    @property
    def meta(self):
        return {"id": self.id, "v": str(self.version)}

    @property
    def state(self):
        return "maint" if self.maint else "critical" if self.critical else "passing"


def id_at(address):
    """Return the id of the instance with this address."""
    return f"e{int(ipaddress.IPv4Address(address)) - int(NETWORK)}"


class Model:
    """`ended`: the ids of all former entries. `unusable`: those that were so in this round."""

    def __init__(self):
        self.entries: dict[str, Entry] = {}
        self.ended: set[str] = set()
        self.unusable: set[str] = set()
        self._numbers = itertools.count(1)

    def begin_round(self):
        self.unusable = {it.id for it in self.entries.values() if it.state != "passing"}

    def add(self, place, name, owner, label):
        number = next(self._numbers)
        entry = Entry(f"e{number}", place, name, owner, number, label)
        self.entries[entry.id] = entry
        return entry

    def update(self, entry):
        entry.version = next(self._numbers)

    def set_state(self, entry, **fields):
        vars(entry).update(fields)
        self.unusable.add(entry.id)

    def end(self, entry):
        del self.entries[entry.id]
        self.ended.add(entry.id)

    def at(self, place, names: Collection[str] = SERVICES + TOPICS, owners: Collection[str] = ()):
        """Return the entries of a node that have one of these names, and of these owners."""
        return [
            it
            for it in self.entries.values()
            if it.place == place and it.name in names and (not owners or it.owner in owners)
        ]

    def shown(self, here, there, names):
        """Return the entries with these names that the site `here` sees of the site `there`."""
        return [
            it
            for it in self.entries.values()
            if it.place.site == there
            and it.name in names
            and (here == there or it.name in EXPORTED)
        ]
