"""Passes the requests about other datacenters to the rest of this package.

A gateway builds those parts at its start. Any other agent builds them when a request needs them.
`discoagent/datacenters/README.md` follows a query step by step.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from typing import Any

from discoagent.agent.context import Context
from discoagent.agent.events.watches import Watches
from discoagent.agent.findings import Finding
from discoagent.agent.local_api.operations import ListCall, WatchCall
from discoagent.agent.local_api.queries import Scope
from discoagent.agent.local_api.replies import Caller, Later, Quality, Reading, Replies
from discoagent.agent.remote.driver import FederationDriver
from discoagent.agent.remote.known_gateways import KnownGateways
from discoagent.agent.remote.requests import RemoteRequests
from discoagent.config.config import Config
from discoagent.core.entry import Kind
from discoagent.core.peer import NEVER
from discoagent.datacenters.limits import DATACENTER_BYTES_MAX
from discoagent.errors import DatacenterUnreachable, InvalidRequest


class Datacenters:
    """Passes requests on; in a mesh without a gateway it answers them itself."""

    def __init__(self, context: Context, watches: Watches) -> None:
        config = context.config
        self.counters: Counter[tuple[str, ...]] = Counter()
        self.gateways = KnownGateways(context)
        self._name = context.datacenter
        self._config = config
        self._driver = context.driver
        self._readiness = context.readiness
        self._queries = context.queries
        self._watches = watches
        self._at_once = context.socket.serve_after
        self._screen = context.screen
        self._remote: RemoteRequests | None = None

    def reconfigure(self, config: Config) -> None:
        """Apply the settings; a gateway begins its work. Raises DiscoError if it cannot."""
        if self._remote is not None:
            self._remote.driver.configure(config.remote, config.gateway)
        elif config.gateway is not None:
            self._build(config)
        self._config = config

    def store_gateways(self) -> None:
        """Update what the next start must know of the gateways and the other datacenters."""
        if self._remote is None:
            self.gateways.update()
            return
        directory = self._remote.driver.federation.directory
        is_reported = directory.date > NEVER
        self.gateways.update([it.name for it in directory.listed()] if is_reported else None)
        directory.presume(self._stored_names())

    def close(self) -> None:
        """Close the WAN, and drop the requests that wait."""
        if self._remote is not None:
            self._remote.driver.close()

    def remote_name(self, dc: str | None) -> str | None:
        """Return the name of another datacenter in lower case; None for the own.

        Raises InvalidRequest for a name that is too long: gateways would drop each Ask with it.
        """
        if dc is None or dc.lower() == self._name.lower():
            return None
        if len(dc) > DATACENTER_BYTES_MAX:
            text = f"dc: {dc} is unknown: a name has at most {DATACENTER_BYTES_MAX} characters"
            raise InvalidRequest(text, kind="unknown-datacenter", field="dc")
        return dc.lower()

    def read(
        self,
        later: Later,
        dc: str,
        kind: Kind,
        names: Collection[str],
        then: Reading,
        *,
        wait_ms: int,
    ) -> None:
        """Run a query for these names, or all, of another datacenter."""
        self._required(dc).read(later, dc, kind, names, then, wait_ms=wait_ms)

    def fail_over(self, later: Later, call: ListCall, local: Quality, then: Reading) -> None:
        """Run a query in the first datacenter that has such instances, beginning with the own."""
        if (remote := self._if_gateway()) is None:
            then(self._queries, local)
        else:
            remote.failover.read(later, call, self._queries, local, then)

    def watch(self, replies: Replies, caller: Caller, call: WatchCall, scope: Scope) -> None:
        """Open a watch of another datacenter."""
        if call.token is not None:
            raise InvalidRequest(
                f"token: the events of another datacenter have none; watch {scope.datacenter} "
                "from now on",
                field="token",
            )
        if call.resumed or not self._readiness.ready:  # the gateways may be unknown so far
            remote = self._remote or self._build(self._config)
        else:
            remote = self._required(scope.datacenter)
        remote.watch(replies, caller, call, scope)

    def listed(self, later: Later, then: Callable[[list[dict[str, Any]]], None]) -> None:
        """Call `then` with the rows of `discoctl datacenters`."""
        own = {"name": self._name, "state": "local", "rtt_ms": 0.0, "heard_ms": 0, "error": None}
        if (remote := self._if_needed()) is None:
            then([{**own, "gateways": 0}])
        else:
            remote.datacenters(
                later, lambda count, others: then([{**own, "gateways": count}, *others])
            )

    def followed_services(self) -> Iterable[tuple[str, int]]:
        """Return the services that other datacenters read here, each with its number of readers."""
        gateway = self._remote and self._remote.driver.federation.gateway
        return gateway.wan.followed_services() if gateway else ()

    async def examine(self) -> Collection[Finding]:
        """Return the doctor's findings about gateways; none in a mesh without one."""
        remote = self._if_needed()
        return () if remote is None else await remote.examine()

    def _if_needed(self) -> RemoteRequests | None:
        return self._remote or self._if_gateway()

    def _if_gateway(self) -> RemoteRequests | None:
        return (self._remote or self._build(self._config)) if self.gateways.has_any() else None

    def _stored_names(self) -> list[str]:
        return [it for it in self.gateways.datacenters if it != self._name.lower()]

    def _required(self, dc: str) -> RemoteRequests:
        if (remote := self._if_gateway()) is not None:
            return remote
        if not self._readiness.ready:
            raise DatacenterUnreachable(f"{dc} is unreachable: this agent is not ready yet")
        raise InvalidRequest(
            f"dc: {dc} is unknown: this is {self._name}, and its cluster has no gateway to other "
            "datacenters",
            kind="unknown-datacenter",
            field="dc",
        )

    def _build(self, config: Config) -> RemoteRequests:
        driver = FederationDriver(
            self._name.lower(),
            driver=self._driver,
            readiness=self._readiness,
            watches=self._watches,
            at_once=self._at_once,
            counters=self.counters,
            screen=self._screen,
        )
        driver.configure(config.remote, config.gateway)
        driver.federation.directory.presume(self._stored_names())
        driver.start()
        self._remote = RemoteRequests(driver, self._watches)
        return self._remote
