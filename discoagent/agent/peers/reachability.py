"""Reachability: whether peers can connect to the address that this node advertises.

A peer that cannot connect considers this node down, although it gets the node's messages. The
reason is a firewall, a wrong `advertise`, or a changed address of the host (DHCP). Such peers
report it.
"""

import logging
from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from typing import Any, NamedTuple

from discoagent import endpoints
from discoagent.agent.driver import Driver
from discoagent.core.dispatch import PLACE_UNKNOWN
from discoagent.core.effects import NodeState, ReportedDown
from discoagent.endpoints import Endpoint
from discoagent.system import network
from discoagent.system.troubles import Troubles

_log = logging.getLogger("discoagent")

VERIFY_INTERVAL = 10.0  # seconds between two Hellos to an endpoint that may be another host's
REPORT_LIFE = 60.0  # seconds; a peer repeats its report within half of it


class AddressChanged(NamedTuple):
    """The host has another address, which the next incarnation must advertise."""

    host: str
    peers: frozenset[str]  # for which it changes: those that reported, else the present ones
    found: tuple[str, ...] = ()  # the endpoints that the next incarnation should greet


class Reachability:
    """Collects the reports of peers. Looks up the host's address again, unless configured."""

    def __init__(
        self,
        *,
        driver: Driver,
        bound: Endpoint,
        seeds: Callable[[], Sequence[str]],
        former: Mapping[str, str],
        moved_for: Collection[str],
        advertise: str | None,
        spawn: Callable[[Coroutine[Any, Any, None]], None],
        changed: Callable[[AddressChanged], None],
    ) -> None:
        """`advertise` is the configured endpoint, None if the agent chose it by itself.

        `former` has the endpoints of the previous incarnation's peers, by node. `moved_for` are the
        peers for which the address has changed before.
        `changed` is called with each address that is not the advertised one.
        """
        self._driver = driver
        self._bound = bound
        self._chosen = advertise is None and endpoints.is_wildcard(bound.host)
        self._configured = advertise is not None
        self._host = endpoints.parse(driver.replica.endpoint).host
        self._verify_at = 0.0
        self._seeds = seeds
        self._former = former
        self._moved_for = moved_for
        self._spawn = spawn
        self._changed = changed
        self._reports: dict[str, float] = {}
        self._looking = False
        self._lookups = Troubles(None)  # `doctor` has the finding `advertise`
        self._awaits_peer = self._chosen and not moved_for
        self._is_new = self._awaits_peer and not former

    @property
    def is_undecided(self) -> bool:
        """True while no peer has had a part in the choice of the address."""
        self._is_new = self._is_new and not self._driver.present_peers()
        return self._is_new

    async def choose_towards(self, found: Sequence[str]) -> bool:
        """Let the first hosts that are found decide the address, before they are told a wrong one.

        Otherwise two hosts whose default routes lead elsewhere would never meet. Returns False if
        the address changes, and with it the incarnation.
        """
        if not self.is_undecided:
            return True
        host = await self._choose([endpoints.parse(it) for it in found])
        if host is None or not self.is_undecided:
            return True
        _log.info("this host's address is %s, on the route to the hosts that it has found", host)
        self._changed(AddressChanged(host, frozenset(found), tuple(found)))
        return False

    @property
    def reported_by(self) -> list[str]:
        """The peers that consider this node down, sorted."""
        since = self._driver.now() - REPORT_LIFE
        self._reports = {node: at for node, at in self._reports.items() if at >= since}
        return sorted(self._reports)

    def reported(self, effect: ReportedDown) -> None:
        """Process a peer's report."""
        self._reports[effect.reported_by.node] = self._driver.now()
        self._look_soon()

    def check_address(self) -> None:
        """Check that the advertised endpoint is still this agent's. Call it every few seconds.

        Peers may never report it: they may have moved too, or reach the original of this clone.
        """
        if self._awaits_peer and self._driver.present_peers():
            # Its report may take long: behind NAT it may have the same address, and reach itself.
            self._awaits_peer = self._looking
            self._look_soon()
        provisional = self._chosen and endpoints.is_loopback(self._host)
        if not (self._configured or provisional or network.lacks(self._host)):
            return
        if self._chosen:
            self._look_soon()
        elif (now := self._driver.now()) >= self._verify_at:
            self._verify_at = now + VERIFY_INTERVAL
            self._driver.verify_endpoint()

    def _look_soon(self) -> None:
        if self._chosen and not self._looking:
            self._looking = True
            self._spawn(self._look())

    async def _look(self) -> None:
        """Choose the address again, as at the start."""
        reported_by = frozenset(self.reported_by)
        try:
            host = await self._choose(self._deciding(reported_by))
        finally:
            self._looking = False
        if host is not None:
            _log.warning("this host's address has changed from %s to %s", self._host, host)
            self._changed(AddressChanged(host, reported_by or self._driver.present_peers()))

    async def _choose(self, peers: list[Endpoint]) -> str | None:
        """Return the address for the seeds and these peers, if it is a better one."""
        seeds = [endpoints.parse(seed) for seed in self._seeds()]
        try:
            host = (await network.advertised(self._bound, seeds, peers)).host
        except network.NoAddressError as error:
            self._lookups.report(None, f"cannot find this host's address again: {error}")
            return None
        return host if host != self._host and not endpoints.is_loopback(host) else None

    def _deciding(self, reported_by: frozenset[str]) -> list[Endpoint]:
        """Return the peers whose routes count: those that cannot reach this node, else all.

        A peer has this precedence once. Otherwise peers in two separate networks would move the
        address back and forth for ever.
        """
        peers = dict(self._former)
        for view in self._driver.members():
            peers[view.replica.node] = view.endpoint
            if view.state is NodeState.LEFT or view.replica == self._driver.replica.id:
                del peers[view.replica.node]
        nodes = reported_by.intersection(peers).difference(self._moved_for) or peers
        return [endpoints.parse(peers[node]) for node in nodes if peers[node] != PLACE_UNKNOWN]
