"""A gateway: it exports its mesh to the WAN, and serves what it imports from there to its mesh.

The two directions share nothing, so an import is never exported again.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from math import inf
from typing import NamedTuple

from discoagent.core.entry import Kind, ReplicaId
from discoagent.core.limits import FIRST_WAIT
from discoagent.core.peer import NEVER
from discoagent.core.replica import Replica
from discoagent.datacenters import limits
from discoagent.datacenters.exporter import Exporter
from discoagent.datacenters.importer import Importer, Poll
from discoagent.datacenters.merge import Meter, Source
from discoagent.datacenters.messages import Remote, Tell
from discoagent.datacenters.server import Answer, Server
from discoagent.datacenters.view import Terms


class Role(NamedTuple):
    """The patterns that a gateway exports, and the addresses of each datacenter that it reads.

    `link_error` names a datacenter's address and why its connection fails; or returns "".
    """

    services: Sequence[str] = ()
    topics: Sequence[str] = ()
    remotes: Mapping[str, Sequence[str]] = {}
    link_error: Callable[[str, str], str] = lambda _datacenter, _address: ""


class Gateway:
    """The parts of a gateway. An asker on the WAN is known by its connection."""

    def __init__(
        self, replica: Replica, datacenter: str, meter: Meter, epochs: Iterator[int], now: float
    ) -> None:
        """Its views are never hidden: each agent does that by its own `hide_after`."""
        self.exporter = Exporter(replica, datacenter, epochs, now)
        self.importer = Importer(Terms(meter, inf, inf), epochs, of_gateway=True)
        self.wan: Server[bytes] = Server(
            self.exporter.shelf, self.exporter.news, lambda key, _: self.exporter.refusal(key)
        )
        self.mesh: Server[ReplicaId] = Server(
            self.importer.shelf, self.importer.news, self.importer.refusal
        )
        self._datacenter = datacenter
        self._role = Role()
        self._directory: tuple[Remote, ...] = ()
        self._listed_at = NEVER

    def configure(self, role: Role, stale_after: float, now: float) -> None:
        """Apply the settings."""
        self._role, self._listed_at = role, NEVER
        self.importer.terms.stale_after = stale_after
        self.importer.use([(name, it) for name, each in role.remotes.items() for it in each], now)
        self.exporter.export({Kind.SERVICE: role.services, Kind.PRESENCE: role.topics}, now)

    def tick(self, now: float, *, ready: bool) -> None:
        """Do everything that is due."""
        self.exporter.tick(now, ready=ready)
        self.importer.tick(now)
        self.wan.tick(now)
        self.mesh.tick(now)

    def tell(self, answer: Answer, now: float, *, in_mesh: bool) -> Tell:
        """Return the message of an answer. Only the own mesh learns of the other datacenters."""
        ask, held, updates, refused, dated = answer
        directory = self.remotes(now) if in_mesh and dated and ask.directory else None
        digest = self.exporter.digest
        return Tell(ask.number, held, self._datacenter, digest, updates, refused, directory)

    def is_connecting(self, source: Source, now: float) -> bool:
        """Return whether a remote gateway is new, and has neither answered nor failed so far."""
        poll = self.importer.polls.get(source)
        is_new = poll is not None and poll.heard == NEVER and now - poll.began < FIRST_WAIT
        return is_new and not self._role.link_error(*source)

    def remotes(self, now: float) -> tuple[Remote, ...]:
        """Return the other datacenters as this gateway sees them."""
        if now != self._listed_at:  # the answers of one turn share the list
            self._listed_at = now
            self._directory = tuple(self._remote(name, now) for name in self._role.remotes)
        return self._directory

    def report_again(self) -> None:
        """Send the directory to the agents that ask for it, without waiting for the next dates."""
        self._listed_at = NEVER
        self.mesh.hurry_directory()

    def _remote(self, name: str, now: float) -> Remote:
        polls = {(name, it): self.importer.polls[name, it] for it in self._role.remotes[name]}
        errors = {source: self._error(source, poll, now) for source, poll in polls.items()}
        own = [poll for poll in polls.values() if poll.datacenter == name]
        answering = [poll for poll in own if now - poll.heard < self.importer.terms.stale_after]
        error = next(filter(None, errors.values()), "")
        if not error and len({poll.exports for poll in answering}) > 1:
            error = "its gateways differ in their exports"
        if any(self.is_connecting(source, now) for source in polls):
            error = ""  # so the report is incomplete, and requests wait for the next one
        return Remote(
            name,
            min((min(poll.round_trips) for poll in answering or own), default=None),
            min((now - poll.heard for poll in own), default=None),
            len(answering),
            len(polls),
            error.encode()[: limits.ERROR_BYTES_MAX].decode(errors="ignore"),
        )

    def _error(self, source: Source, poll: Poll, now: float) -> str:
        name, address = source
        if now - poll.heard >= self.importer.terms.stale_after:
            return self._role.link_error(name, address) or f"{address} does not answer"
        if poll.datacenter != name:
            return f"{address} is a gateway of {poll.datacenter}, not of {name}"
        return ""
