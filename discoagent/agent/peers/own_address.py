"""The address that this agent advertises, over all its incarnations.

This module collects the facts for the rules in `address_choice`, and remembers the result.
"""

import asyncio
import contextlib
import random
import socket
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cache
from itertools import islice
from typing import NamedTuple

from discoagent import endpoints
from discoagent.agent.peers.address_choice import (
    Choice,
    Facts,
    Peer,
    Reason,
    Route,
    Undecided,
    choose,
)
from discoagent.config.config import Config
from discoagent.config.join import BeaconEntry
from discoagent.core.limits import NODES_MAX
from discoagent.endpoints import Endpoint
from discoagent.system import interfaces, network

FOUND_SECONDS = 45.0  # for which a host counts as found; a cluster sends a beacon within 20 s


class Peers(NamedTuple):
    """The endpoints of the present and remembered peers, by node, and two groups of those nodes."""

    endpoints: Mapping[str, str]
    present: Collection[str] = ()
    reporting: Collection[str] = ()  # that they cannot reach this node


class OwnAddress:
    """Chooses the address. `stored` is that of the previous run, if it is known."""

    def __init__(
        self,
        config: Callable[[], Config],
        now: Callable[[], float],
        *,
        stored: str | None = None,
        had_peers: bool = False,
    ) -> None:
        self._config, self._now = config, now
        self._bind = endpoints.parse(config().bind, field="bind", any_port=True)
        self._only_ipv4 = ":" not in self._bind.host
        self._choice: Choice | None = None
        if stored and endpoints.is_literal(stored) and not (self._only_ipv4 and ":" in stored):
            self._choice = Choice(stored, Reason.STORED)
        self.has_joined = had_peers
        self._had_peer_at = now()
        self._listens_since: float | None = None
        self._seeds: list[Endpoint] = []
        self._obeyed: set[str] = set()
        self._found: dict[str, float] = {}  # hosts, the latest last, with the time

    @property
    def choice(self) -> Choice:
        """The present address. There is one once `choose_first` has returned."""
        assert self._choice is not None
        return self._choice

    def note_found(self, found: Iterable[str]) -> None:
        """Record the endpoints of hosts that were heard or printed, or that have sent a Hello."""
        for host in map(endpoints.host_of, found):
            self._found.pop(host, None)
            self._found[host] = self._now()
            if len(self._found) > NODES_MAX:
                del self._found[next(iter(self._found))]

    def note_peer(self) -> None:
        """Record that a peer is present."""
        self._had_peer_at = self._now()
        self.has_joined |= self.choice.reason is Reason.FOUND

    async def look_up_seeds(self) -> None:
        """Look up the addresses of the seeds, for the next choices."""

        async def addresses(seed: str) -> list[Endpoint]:
            try:
                return await endpoints.resolve(endpoints.parse(seed, field="join"))
            except OSError:
                return []  # the route to the next seed will do

        found = await asyncio.gather(*map(addresses, self._config().seeds))
        self._seeds = [address for of_one in found for address in of_one]

    def sample_other_hosts(self, known: Iterable[str], count: int) -> list[str]:
        """Return some of the seeds and `known` endpoints that are on other hosts, with a route."""
        hosts = {it: endpoints.host_of(it) for it in (*map(str, self._seeds), *known)}
        shuffled = random.sample(list(hosts), len(hosts))
        others = (it for it in shuffled if network.lacks(hosts[it]) and self._route(hosts[it]))
        return list(islice(others, count))

    async def choose_first(self, peers: Mapping[str, str]) -> None:
        """Choose the address at the start. Raises NoAddressError while a seed's route is needed."""
        self._had_peer_at = self._now()
        result = choose(self._facts(Peers({})))  # a configured address waits for no name server
        if not (isinstance(result, Choice) and result.reason is Reason.CONFIGURED):
            await self.look_up_seeds()
            result = choose(self._facts(Peers(peers)))
            if isinstance(result, Undecided):
                raise self._no_route()
        self._choice = result

    def choose_again(self, peers: Peers) -> Undecided | None:
        """Update `choice`, or return why that is not possible yet."""
        if peers.present:
            self.note_peer()
        facts = self._facts(peers)
        result = choose(facts)
        if result is not Undecided.LISTEN:
            self._listens_since = None
        elif self._listens_since is None:
            self._listens_since = self._now()
        if isinstance(result, Undecided):
            return result
        self.has_joined |= bool(peers.present)
        if endpoints.is_loopback(result.host):  # no better for the peers than a lost address
            return None
        if facts.is_lost:
            self._obeyed.clear()
        elif result.reason is Reason.REPORT and result.host != self.choice.host:
            self._obeyed.update(peers.reporting)
        self._choice = result
        return None

    def _facts(self, peers: Peers) -> Facts:
        config, now = self._config(), self._now()
        seeds = [it.host for it in self._seeds]
        distant = [it for it in seeds if not endpoints.is_loopback(it)]
        found = (host for host, at in self._found.items() if now - at < FOUND_SECONDS)
        current = self._choice
        if current and network.is_temporary(current.host):
            current = None  # so that no rule keeps it
        is_lost = current is not None and network.lacks(current.host)

        @cache
        def steady(source: str) -> str:
            """Within one network the kernel may prefer another address, such as a floating one."""
            if current and not is_lost and network.share_network(current.host, source):
                return current.host
            return source

        def route_to(host: str) -> Route | None:
            route = self._route(host)
            return route and route._replace(source=steady(route.source))

        default = network.usual_source(only_ipv4=self._only_ipv4)
        return Facts(
            bind=self._bind.host,
            advertise=config.advertise and endpoints.host_of(config.advertise),
            has_seeds=bool(config.seeds),
            has_sources=bool(config.sources),
            has_beacon=any(isinstance(it, BeaconEntry) for it in config.sources),
            default=default and steady(default),
            interfaces=_broadcast_addresses(),
            seeds=list(filter(None, map(route_to, distant))),
            local_seed=self._local_source(distant or seeds),
            peers=[
                Peer(route, node in peers.present, node in peers.reporting, node in self._obeyed)
                for node, endpoint in peers.endpoints.items()
                if (route := route_to(endpoints.host_of(endpoint)))
            ],
            found=list(filter(None, map(route_to, found))),
            current=current,
            is_lost=is_lost,
            has_joined=self.has_joined,
            alone_for=None if peers.present else now - self._had_peer_at,
            listened_for=0.0 if self._listens_since is None else now - self._listens_since,
        )

    def _route(self, host: str) -> Route | None:
        """Return the route to another host. Names are not looked up: there may be a thousand."""
        if not endpoints.is_literal(host):
            return None
        source = network.source_towards(host, only_ipv4=self._only_ipv4)
        if source is None or _is_here(source, host):
            return None
        return Route(source, network.is_neighbour(host))

    def _local_source(self, hosts: Iterable[str]) -> str | None:
        """Return the source of the first route that stays on this host."""
        routes = ((network.source_towards(it, only_ipv4=self._only_ipv4), it) for it in hosts)
        return next((source for source, it in routes if source and _is_here(source, it)), None)

    def _no_route(self) -> network.NoAddressError:
        missing = "has a route" if self._seeds else "can be looked up"
        advice = network.ipv6_advice(self._bind, (it.host for it in self._seeds))
        advice = advice or "if that is as intended, set `advertise`"
        return network.NoAddressError(
            f"bind {self._bind}: no seed ({', '.join(self._config().seeds)}) {missing}, so the "
            f"address to advertise is unknown; {advice}"
        )


def _is_here(source: str, target: str) -> bool:
    """Return whether a route stays on this host."""
    return source == target or endpoints.is_loopback(source)


def _broadcast_addresses() -> list[str]:
    with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as probe:
        return [it.address for it in interfaces.broadcasting(probe)]
    return []
