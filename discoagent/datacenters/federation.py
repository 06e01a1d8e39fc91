"""The federation: one agent's part in several datacenters, and the only class that is driven.

Verbs take the time, in seconds on a monotonic clock. Those that change a view return its events.
Messages come from `flush` alone, which the shell calls while `due` is true.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import count
from typing import NamedTuple

from discoagent.core.effects import EntryEvent
from discoagent.core.entry import ReplicaId
from discoagent.core.limits import FIRST_WAIT, NEAREST
from discoagent.core.peer import NEVER
from discoagent.core.replica import Replica
from discoagent.datacenters import limits
from discoagent.datacenters.directory import Directory
from discoagent.datacenters.gateway import Gateway, Role
from discoagent.datacenters.importer import Changed, Importer, taken
from discoagent.datacenters.merge import Meter, Source
from discoagent.datacenters.messages import Ask, Tell, ViewKey
from discoagent.datacenters.view import Condition, Terms, View


class AskGateway(NamedTuple):
    """Send an Ask to the endpoint of a gateway of this mesh."""

    endpoint: str
    ask: Ask


class AskRemote(NamedTuple):
    """Send an Ask over the WAN."""

    datacenter: str
    address: str
    ask: Ask


class TellAgent(NamedTuple):
    """Answer an agent of this mesh."""

    agent: ReplicaId
    tell: Tell


class TellRemote(NamedTuple):
    """Answer over the WAN."""

    asker: bytes
    tell: Tell


class TooLarge(NamedTuple):
    """A view was given up for its size: for the log."""

    view: ViewKey


Effect = AskGateway | AskRemote | TellAgent | TellRemote | Changed | TooLarge


class Federation:
    """`views` has the views of this agent's clients. A gateway is also a source of its own."""

    def __init__(
        self, replica: Replica, datacenter: str, random: int, counters: Counter[tuple[str, ...]]
    ) -> None:
        """`random` must differ from that of earlier runs; `counters` gets what is dropped.

        Call `configure` next.
        """
        self.datacenter = datacenter
        self._counters = counters
        self.directory = Directory()
        self.gateway: Gateway | None = None
        self._replica = replica
        self._epochs = count(1 + random % 2**52)
        self._meter = Meter()
        self.importer = Importer(Terms(self._meter, 0, 0), self._epochs, of_gateway=False)
        self.views = self.importer.shelf
        self._directory_until = self._swept = NEVER

    def configure(
        self, stale_after: float, hide_after: float, role: Role | None, now: float
    ) -> None:
        """Apply the settings; with a role this agent is a gateway."""
        self.importer.terms.stale_after, self.importer.terms.hide_after = stale_after, hide_after
        if role is not None:
            self.gateway = self.gateway or Gateway(
                self._replica, self.datacenter, self._meter, self._epochs, now
            )
            self.gateway.configure(role, stale_after, now)
        elif self.gateway is not None:
            self._meter.used -= sum(view.weight for view in self.gateway.importer.shelf)
            self.gateway = None
        self.find_gateways(now)

    def find_gateways(self, now: float) -> None:
        """Ask the gateways that are present now. Each tick does this."""
        names = filter(self._replica.gateway_at, self._replica.gateways())
        self.importer.use([("", name) for name in names], now)

    # ---- the directory

    def want_directory(self, now: float) -> None:
        """Have the directory kept current for a while."""
        if now > self._directory_until:
            self.find_gateways(now)
            self.importer.resume(now)
            for source in self.importer.polls:
                self.importer.hurry(source)
        self._directory_until = now + limits.DIRECTORY_LINGER

    def has_directory(self, now: float) -> bool:
        """Return whether each gateway that answers has reported lately, and on all remotes.

        Call `want_directory` first.
        """
        terms = self.importer.terms
        horizon = now - terms.stale_after
        return all(self.directory.is_complete(it, horizon) for _, it in terms.answering)

    def nearest(self, now: float) -> list[str]:
        """Return the nearest datacenters that are not unreachable."""
        horizon = now - self.importer.terms.hide_after
        return [it.name for it in self.directory.listed() if it.heard >= horizon][:NEAREST]

    def is_fetching(self, view: View, now: float) -> bool:
        """Return whether a new view is worth waiting for beyond `FIRST_WAIT`.

        It is while its pages keep arriving, or while the first one from far away is not due yet.
        """
        if view.date > NEVER or view.condition(now) is not Condition.UNREACHABLE:
            return False
        if view.is_arriving(now):
            return True
        waited = now - view.began
        return waited < limits.FIRST_WAIT_MAX and any(
            waited < FIRST_WAIT + (it.round_trip or 0) - limits.FAR_ROUND_TRIP
            for it in self.directory.listed()
            if it.name == view.key.datacenter and it.answering
        )

    # ---- what arrives

    def follow(self, events: Iterable[EntryEvent], now: float) -> None:
        """Process all events of one call of the replica."""
        if self.gateway is not None:
            self.gateway.exporter.follow(events, now)

    def asked_by_agent(self, agent: ReplicaId, ask: Ask, now: float) -> bool:
        """Process an Ask from this mesh; return False if this gateway has no room for it."""
        if self.gateway is None or not self.gateway.mesh.asked(agent, ask, now):
            return self._dropped(ask)
        return True

    def asked_by_remote(self, asker: bytes, ask: Ask, now: float) -> bool:
        """Process an Ask from the WAN; return False if this gateway has no room for it."""
        if self.gateway is None or not self.gateway.wan.asked(asker, ask, now):
            return self._dropped(ask)
        return True

    def _dropped(self, ask: Ask) -> bool:
        """Count an Ask; return whether it is harmless: it is late, or a whole one will follow."""
        self._counters["ask", "dropped"] += 1
        return self.gateway is None or bool(ask.amends)

    def told_by_gateway(self, node: str, tell: Tell, now: float) -> list[Effect]:
        """Process the answer of a gateway of this mesh."""
        source = "", node
        changed = self._told(self.importer, source, tell, now)
        if changed is not None and tell.directory is not None:
            at = self.importer.polls[source].heard
            self.directory.report(node, tell.directory, at, self.importer.terms.stale_after)
        return [*(changed or ()), *self._shed(now)]

    def told_by_remote(self, datacenter: str, address: str, tell: Tell, now: float) -> list[Effect]:
        """Process an answer from the WAN."""
        if (gateway := self.gateway) is not None:
            source = datacenter, address
            is_first = gateway.is_connecting(source, now)
            age = now - gateway.importer.heard(datacenter)
            if self._told(gateway.importer, source, tell, now) is not None:
                if is_first:
                    gateway.report_again()
                # Over a slow link, the agents' views would be stale before their next dates.
                if age > gateway.importer.terms.stale_after - limits.DATE_DELAY:
                    gateway.mesh.hurry_dates(it.view for it in tell.updates)
        return self._shed(now)

    def link_up(self, datacenter: str, address: str) -> None:
        """Process a new connection on the WAN: the last Ask was lost with the former one."""
        if self.gateway is not None:
            self.gateway.importer.hurry((datacenter, address))

    def _told(
        self, importer: Importer, source: Source, tell: Tell, now: float
    ) -> list[Changed] | None:
        changed = importer.told(source, tell, now)
        if changed is None:
            self._counters["tell", "unasked"] += 1
        return changed

    def _shed(self, now: float) -> list[Effect]:
        """Give up the largest views until the rest fits into half of what the mesh leaves free."""
        effects: list[Effect] = []
        while self._meter.used > self._replica.free_memory // 2:
            imported = self.gateway.importer.shelf if self.gateway else ()
            view = max((*self.views, *imported), key=lambda it: it.weight)
            view.fail(now)
            self._counters["view", "too-large"] += 1
            effects.append(TooLarge(view.key))
            events = taken(view)
            if self.views.tables.get(view.key) is view:
                effects += events
        return effects

    # ---- time

    def tick(self, now: float, *, ready: bool) -> list[Changed]:
        """Do everything that is due; call it every `TICK`.

        `ready`: the agent has synced, and waits for no peer from before its restart.
        """
        self.find_gateways(now)
        if self.gateway is not None:
            self.gateway.tick(now, ready=ready)
        if now - self._swept >= limits.SWEEP:
            self._swept = now
            forget_after = self._replica.timing.forget_after
            # Each user may have a topic, and each view takes one of the gateways' places.
            self.views.sweep(now, forget_after, topic_linger=self.importer.terms.hide_after)
            if self.gateway is not None:
                self.gateway.importer.shelf.sweep(now, forget_after)
                self.gateway.exporter.shelf.sweep(now, forget_after)
        self.importer.news.clear()  # no asker follows these views
        return self.importer.tick(now)

    def idle(self, now: float) -> bool:
        """Return whether ticks have nothing to do, until a view or the directory is wanted."""
        return self.gateway is None and not self.views.tables and now > self._directory_until

    @property
    def has_backlog(self) -> bool:
        """True while a large new view is built: call `work` in each turn."""
        if self.importer.merging:
            return True
        gateway = self.gateway
        return gateway is not None and bool(gateway.exporter.unfilled or gateway.importer.merging)

    def work(self, now: float) -> list[Effect]:
        """Do one turn of the backlog."""
        if self.gateway is not None:
            self.gateway.exporter.work(now)
            self.gateway.importer.work(now)
        return [*self.importer.work(now), *self._shed(now)]

    @property
    def due(self) -> bool:
        """True if `flush` has something to do."""
        polls = self.importer.polls.values()
        if (gateway := self.gateway) is None:
            return any(poll.due for poll in polls)
        asks = any(poll.due for poll in (*polls, *gateway.importer.polls.values()))
        return asks or gateway.wan.due or gateway.mesh.due

    def flush(self, now: float) -> Iterator[Effect]:
        """Yield the messages that are due. After a Tell the caller may stop: the rest stays due."""
        me = self._replica.id
        for (_, node), ask in self.importer.asks(now, directory=now <= self._directory_until):
            if node == me.node:
                self.asked_by_agent(me, ask, now)
            elif endpoint := self._replica.gateway_at(node):
                yield AskGateway(endpoint, ask)
        if self.gateway is not None:
            yield from self._flush_gateway(self.gateway, now)

    def _flush_gateway(self, gateway: Gateway, now: float) -> Iterator[Effect]:
        me = self._replica.id
        for source, ask in gateway.importer.asks(now):
            yield AskRemote(*source, ask)
        for asker, answer in gateway.wan.answers(now):
            yield TellRemote(asker, gateway.tell(answer, now, in_mesh=False))
        for agent, answer in gateway.mesh.answers(now):
            tell = gateway.tell(answer, now, in_mesh=True)
            if agent == me:
                yield from self.told_by_gateway(me.node, tell, now)
            else:
                yield TellAgent(agent, tell)
