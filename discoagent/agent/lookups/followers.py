"""The followers that doors and templates report. The agent's own watches need no such record."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.lookups.table import Key, Origin
from discoagent.model.lookups import Via
from discoagent.quota import Quota

NAMES_MAX = 100_000  # of all connections; a door's followers beyond its share are left out


@dataclass
class _Reporter:
    asker: ClientCredentials
    via: Via
    origin: Origin
    following: dict[str, int] = field(default_factory=dict)


class ReportedFollowers:
    """The last numbers of each connection, for as long as it is open."""

    def __init__(self) -> None:
        self._reporters: dict[bytes, _Reporter] = {}
        self._names = Quota[int](NAMES_MAX)
        self._door_connections = Counter[ClientCredentials]()
        self.doors: dict[ClientCredentials, Via] = {}
        """The processes that report for a door."""

    def connect(self, name: bytes, asker: ClientCredentials, via: Via, origin: Origin) -> None:
        """Accept the reports of a connection. Only its first call has an effect."""
        if name in self._reporters:
            return
        self._reporters[name] = _Reporter(asker, via, origin)
        if via != "socket" and asker.pid:  # pid 0 stands for many processes
            self._door_connections[asker] += 1
            self.doors[asker] = via

    def set(self, name: bytes, service: str, number: int) -> None:
        """Replace the number of followers that a connection has for a service."""
        reporter = self._reporters[name]
        if reporter.following.pop(service, 0):
            self._names.give_back(reporter.asker.uid)
        if number and self._names.take(reporter.asker.uid):
            reporter.following[service] = number

    def drop(self, name: bytes) -> None:
        """Forget a closed connection."""
        if (reporter := self._reporters.pop(name, None)) is None:
            return
        asker = reporter.asker
        self._names.give_back(asker.uid, len(reporter.following))
        if reporter.via != "socket" and asker.pid:
            self._door_connections[asker] -= 1
            if not self._door_connections[asker]:
                del self._door_connections[asker], self.doors[asker]

    def __iter__(self) -> Iterator[tuple[Key, int]]:
        """Yield the present followers. Reports may arrive meanwhile."""
        for reporter in list(self._reporters.values()):
            for service, number in reporter.following.copy().items():
                yield Key(service, reporter.via, reporter.origin), number
