"""Discovery: contacts seeds and former peers, and decides when the agent is ready.

An agent becomes ready early. Then it *catches up* with its previous incarnation: its former peers
are known again, and the entries of all nodes have arrived. Entries that are still missing then are
gone.

Peers must find this node as well. One that cannot connect to the advertised address considers it
down, although it gets its messages, and reports that. The reason is a firewall, a wrong
`advertise`, or a changed address of the host (DHCP).
"""

import asyncio
import errno
import logging
import socket
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, NamedTuple

from discoagent import endpoints
from discoagent.agent.driver import Driver
from discoagent.agent.local_api import operations
from discoagent.agent.local_api.replies import ALONE_AFTER, Readiness
from discoagent.agent.peers.seeds import NOT_OF_US, JoinOutcome, Joins, Seeds
from discoagent.core.effects import Greeted, HelloRefused, ReportedDown
from discoagent.endpoints import Endpoint
from discoagent.errors import DiscoError
from discoagent.store import KnownPeer

LATE = 1.0  # seconds added for nodes that started at the same time
LOOK_AGAIN = 1.0  # seconds between two checks of missing former peers

_log = logging.getLogger("discoagent")


VERIFY_INTERVAL = 10.0  # seconds between two Hellos to an endpoint that may be another host's
REPORT_LIFE = 60.0  # seconds; a peer repeats its report within half of it


class Discovery:
    """Contacts seeds and former peers repeatedly, and sets `readiness`.

    The agent waits for missing former peers until `down_after` or `settle_after` after the start,
    and no longer if they are down. If the host of a missing peer is up, its agent may be starting;
    and a known node may not be settled yet. In these cases the agent waits up to `restart_grace`.
    """

    def __init__(
        self,
        *,
        loop: asyncio.AbstractEventLoop,
        driver: Driver,
        former: Iterable[KnownPeer],
        ready_line: str,
        caught_up: Callable[[], None],
    ) -> None:
        """`former` are the peers of the previous incarnation; `ready_line` is logged when ready.

        `caught_up` is called once.
        """
        self._loop = loop
        self._driver = driver
        self._replica = driver.replica
        self._former = tuple(former)
        last = max((peer.seen_ms for peer in self._former), default=0)  # the last save
        self._missed = {it.node: it.endpoint for it in self._former if it.seen_ms == last}
        self._caught_up = caught_up
        self._catching_up: asyncio.TimerHandle | None = None
        self._is_caught_up = False
        self._now = driver.now
        self._ready_line = ready_line
        self._alone: asyncio.TimerHandle | None = None
        self._seeds = Seeds(driver.greet, driver.replica.reached, driver.seed_unreachable)
        self._joins = Joins(driver.join)
        self.readiness = Readiness(loop)

    def use(self, seeds: Iterable[str]) -> None:
        """Contact these seeds and the former peers from now on."""
        self._seeds.use(tuple(dict.fromkeys((*seeds, *(it.endpoint for it in self._former)))))

    async def run(self) -> None:
        """Contact seeds and former peers until cancelled. Without any, become ready immediately."""
        timing = self._replica.timing
        patience = max(timing.down_after, timing.settle_after) + LATE
        grace = self._now() + max(patience, timing.restart_grace)
        self._catching_up = self._loop.call_later(patience, self._lose_patience, grace)
        if self._seeds.seeds:
            self._alone = self._loop.call_later(ALONE_AFTER, self._serve_alone)
        else:
            self._be_ready()
        await self._seeds.run()

    def close(self) -> None:
        """Stop all timers."""
        for timer in (self._alone, self._catching_up):
            if timer is not None:
                timer.cancel()
        self.readiness.close()

    def greeted(self, effect: Greeted) -> None:
        """Process a Welcome."""
        self._seeds.greeted(effect)
        self._joins.greeted(effect)
        self.readiness.alone = False

    def refused(self, effect: HelloRefused) -> None:
        """Process a refused Hello."""
        if not effect.by_us:
            self._joins.refused(effect)

    def key_refused(self, endpoint: str, text: str) -> None:
        """Process that the agent at an endpoint and this one have different keys."""
        self._joins.failed(endpoint, text, NOT_OF_US)

    def look(self) -> bool:
        """Become ready if the first sync is complete; return True once ready and caught up."""
        if not self.readiness.ready and self._replica.ready:
            self._be_ready()
        if self._catching_up is not None and self._knows_all():
            self._be_caught_up()
        return self._is_caught_up and self.readiness.ready

    def awaited(self) -> list[KnownPeer]:
        """Return the former peers for which the agent still waits."""
        unknown = set() if self._is_caught_up else self._unknown()
        return [
            it for it in self._former if it.node in unknown and it.endpoint == self._missed[it.node]
        ]

    def _knows_all(self) -> bool:
        if not (self.readiness.ready and self._replica.settled):
            return False
        return not self._unknown()

    def _unknown(self) -> set[str]:
        """Return the peers of the previous incarnation that are not known again."""
        return self._missed.keys() - {it.replica.node for it in self._driver.members()}

    def _lose_patience(self, grace: float) -> None:
        """Stop catching up, unless missing peers may still return; wait at most until `grace`."""
        living = any(self._seeds.lives(self._missed[node]) for node in self._unknown())
        if self._now() < grace and (living or not self._replica.settled):
            self._catching_up = self._loop.call_later(LOOK_AGAIN, self._lose_patience, grace)
        else:
            self._be_caught_up()

    def _be_caught_up(self) -> None:
        if self._catching_up is not None:
            self._catching_up.cancel()
            self._catching_up = None
            self._is_caught_up = True
            self._caught_up()

    async def join(self, call: operations.JoinCall, answer: Callable[[JoinOutcome], None]) -> None:
        """Contact these nodes, and call `answer` with the outcome."""
        try:
            answer(await self._joins.join(call.addresses, call.wait_ms))
        except DiscoError as error:
            answer(error)

    def _be_ready(self) -> None:
        if self._alone is not None:
            self._alone.cancel()
        self.readiness.open()
        _log.info("%s", self._ready_line)

    def _serve_alone(self) -> None:
        if self._seeds.reached or self.readiness.ready:
            return
        self.readiness.alone = True
        _log.warning(
            "no peer was reached in %g s (tried %s): serving alone, and retrying",
            ALONE_AFTER,
            ", ".join(self._seeds.seeds),
        )
        self._be_ready()


class AddressChanged(NamedTuple):
    """The host has another address, which the next incarnation must advertise."""

    host: str


class Reachability:
    """Collects the reports of peers. Looks up the host's address again, unless configured."""

    def __init__(
        self,
        *,
        driver: Driver,
        bound: Endpoint,
        seeds: Callable[[], Sequence[str]],
        advertise: str | None,
        spawn: Callable[[Coroutine[Any, Any, None]], None],
        changed: Callable[[AddressChanged], None],
    ) -> None:
        """`advertise` is the configured endpoint, None if the agent chose it by itself.

        `changed` is called with each address that is not the advertised one.
        """
        self._driver = driver
        self._bound = bound
        self._chosen = advertise is None and endpoints.is_wildcard(bound.host)
        self._configured = advertise is not None
        self._host = endpoints.parse(driver.replica.endpoint).host
        self._verify_at = 0.0
        self._seeds = seeds
        self._spawn = spawn
        self._changed = changed
        self._reports: dict[str, float] = {}
        self._looking = False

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
        if not self._configured and not _is_lost(self._host):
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
        """Look up the address of the route to the seeds again, as at the start."""
        try:
            seeds = [endpoints.parse(seed) for seed in self._seeds()]
            host = (await endpoints.advertised(self._bound, seeds)).host
        except ValueError as error:
            _log.debug("looking for this host's address: %s", error)
            return
        finally:
            self._looking = False
        if host != self._host and not endpoints.is_loopback(host):
            _log.warning("this host's address has changed from %s to %s", self._host, host)
            self._changed(AddressChanged(host))


def _is_lost(address: str) -> bool:
    """Return whether no interface of this host has that address; False for a host name."""
    if not endpoints.is_literal(address):
        return False
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False
