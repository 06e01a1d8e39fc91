"""Reachability: whether peers can connect to the address that this node advertises.

A peer that cannot connect considers this node down, although it gets the node's messages. The
reason is a firewall, a wrong `advertise`, or a changed address of the host (DHCP). Such peers
report it.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any

from discoagent import endpoints
from discoagent.agent.driver import Driver
from discoagent.agent.lifecycle import AddressChanged
from discoagent.agent.peers.address_choice import Reason, Undecided
from discoagent.agent.peers.own_address import OwnAddress, Peers
from discoagent.core.dispatch import PLACE_UNKNOWN
from discoagent.core.effects import DialOutcome, NodeState, ReportedDown
from discoagent.core.timing import CONNECT_TIMEOUT
from discoagent.mesh.dialling import dial
from discoagent.system import network
from discoagent.system.troubles import Troubles

_log = logging.getLogger("discoagent")

VERIFY_INTERVAL = 10.0  # seconds between two Hellos to an endpoint that may be another host's
STAND_IN_INTERVAL = 10.0  # seconds between two looks for the network that a stand-in replaces
LISTEN_INTERVAL = 0.25  # seconds between two looks while a better network may be heard
LOSS_SECONDS = 5.0  # for which a lost address may come back, as when a VPN restarts
LOSS_DIALS = 8  # hosts that are dialled at a time meanwhile
REPORT_LIFE = 60.0  # seconds; a peer repeats its report within half of it
_WHY = {
    Reason.SEED: "it is on the route to a seed",
    Reason.PEERS: "it is in the network of its peers",
    Reason.FOUND: "it is on the route to hosts that it has found",
    Reason.REPORT: "a peer could not reach the former one",
}


class Reachability:
    """Collects the reports of peers, and lets the address be chosen again when there is a cause."""

    def __init__(
        self,
        *,
        driver: Driver,
        address: OwnAddress,
        former: Mapping[str, str],
        advertise: str | None,
        spawn: Callable[[Coroutine[Any, Any, None]], None],
        changed: Callable[[AddressChanged], None],
    ) -> None:
        """`advertise` is the configured endpoint, None if the agent chose it by itself.

        `former` has the endpoints of the previous incarnation's peers, by node. `changed` is called
        when the address is no longer the advertised one.
        """
        self._driver = driver
        self._address = address
        self._chosen = address.choice.reason is not Reason.CONFIGURED
        self._configured = advertise is not None
        self._host = address.choice.host
        self._verify_at = self._stand_in_at = 0.0
        self._lost_at: float | None = None
        self._former = former
        self._spawn = spawn
        self._changed = changed
        self._reports: dict[str, float] = {}
        self._looking = False
        self._lookups = Troubles(None)  # `doctor` has the finding `advertise`
        self._awaits_peer = self._chosen

    @property
    def is_undecided(self) -> bool:
        """True while a host that is found may change the address."""
        return self._chosen and (not self._driver.present_peers() or network.lacks(self._host))

    async def choose_towards(self, found: Sequence[str]) -> bool:
        """Let hosts that were found have their part in the address, before they are told it.

        Otherwise two hosts whose default routes lead elsewhere would never meet. Returns False if
        the address changes, and with it the incarnation.
        """
        self._address.note_found(found)
        if self.is_undecided:
            await self._choose(found)
        return self._address.choice.host == self._host

    async def may_tell_address(self, found: Sequence[str]) -> bool:
        """Choose the address for these hosts, and return whether to greet or answer them now.

        Another host would take a loopback address for its own, and consider this node down.
        """
        if not await self.choose_towards(found):
            return False
        return not (
            endpoints.is_loopback(self._host)
            and any(network.lacks(endpoints.host_of(it)) for it in found)
        )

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
        now, has_peer = self._driver.now(), bool(self._driver.present_peers())
        if has_peer:
            self._address.note_peer()
        if self._awaits_peer and has_peer:
            # Its report may take long: behind NAT it may have the same address, and reach itself.
            self._awaits_peer = self._looking
            self._look_soon()
        if self._address.choice.stand_in and (now >= self._stand_in_at or not has_peer):
            self._stand_in_at = now + STAND_IN_INTERVAL
            self._look_soon()
        provisional = self._chosen and (
            endpoints.is_loopback(self._host) or endpoints.is_link_local(self._host)
        )
        if not (self._configured or provisional or self._lost_for() is not None):
            return
        if self._chosen:
            self._look_soon()
        elif now >= self._verify_at:
            self._verify_at = now + VERIFY_INTERVAL
            self._driver.verify_endpoint()

    def _look_soon(self) -> None:
        if self._chosen and not self._looking:
            self._looking = True
            self._spawn(self._look())

    async def _look(self) -> None:
        try:
            await self._address.look_up_seeds()
            await self._choose()
        finally:
            self._looking = False

    async def _choose(self, found: Sequence[str] = ()) -> None:
        """Let the address be chosen again, and end the incarnation if it is another one."""
        if self._lost_for() is not None and not await self._confirm_loss(found):
            return
        address = self._address
        while address.choice.host == self._host:  # else another task has changed it meanwhile
            was_new = not address.has_joined
            undecided = address.choose_again(self._peers())
            if undecided is Undecided.NO_ROUTE:
                self._lookups.report(None, "cannot find this host's address: no seed has a route")
            if address.choice.host != self._host:
                self._log_change(was_new=was_new)
                self._changed(AddressChanged(tuple(found)))
            if undecided is not Undecided.LISTEN:
                return
            await asyncio.sleep(LISTEN_INTERVAL)

    def _lost_for(self) -> float | None:
        """Return the seconds since the loss of the address was noticed; None if the host has it."""
        if not network.lacks(self._host):
            self._lost_at = None
            return None
        if self._lost_at is None:
            self._lost_at = self._driver.now()
        return self._driver.now() - self._lost_at

    async def _confirm_loss(self, found: Sequence[str]) -> bool:
        """Wait until another address reaches the cluster, or the loss has lasted `LOSS_SECONDS`.

        Returns False if the address comes back. A move discards the catalog, and without a VPN the
        default route passes for the route to the peers.
        """
        while (seconds := self._lost_for()) is not None and seconds < LOSS_SECONDS:
            if await self._reaches_cluster(found):
                break
            await asyncio.sleep(LISTEN_INTERVAL)
            await self._address.look_up_seeds()
        return self._lost_for() is not None

    async def _reaches_cluster(self, found: Sequence[str]) -> bool:
        """Return whether an agent on another host answers. A refusal may come from a firewall."""
        known = (*self._peers().endpoints.values(), *found)
        others = self._address.sample_other_hosts(known, LOSS_DIALS)
        dials = [asyncio.create_task(dial(it, CONNECT_TIMEOUT)) for it in others]
        try:
            for outcome in asyncio.as_completed(dials):
                if await outcome is DialOutcome.OPEN:
                    return True
            return False
        finally:
            for task in dials:
                task.cancel()

    def _log_change(self, *, was_new: bool) -> None:
        host, reason, _ = self._address.choice
        if was_new and reason is Reason.FOUND:
            _log.info("this host's address is %s, on the route to hosts that it has found", host)
        else:
            why = _WHY.get(reason, "there is no better one")
            _log.warning("this host's address has changed from %s to %s: %s", self._host, host, why)

    def _peers(self) -> Peers:
        peers = dict(self._former)
        for view in self._driver.members():
            peers[view.replica.node] = view.endpoint
            if view.state is NodeState.LEFT or view.replica == self._driver.replica.id:
                del peers[view.replica.node]
        placed = {node: it for node, it in peers.items() if it != PLACE_UNKNOWN}
        return Peers(placed, self._driver.present_peers(), frozenset(self.reported_by))
