"""The identity and the status of this agent, for `hello` and `status`."""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from discoagent import __version__
from discoagent.agent.driver import Driver
from discoagent.agent.local_api.queries import Queries
from discoagent.agent.local_api.replies import Readiness
from discoagent.api.protocol import API_VERSION
from discoagent.api.rules import WAIT_MS_MAX
from discoagent.model.cluster_key import ClusterKey
from discoagent.model.instance import rfc3339
from discoagent.store.store import Store
from discoagent.wire.codec import WIRE_VERSION

if TYPE_CHECKING:  # an agent has no other use for that module
    from discoagent.model.results import SeedSource

Counters = Mapping[Any, int]


class AgentStatus:
    """The status of the agent, computed when it is requested."""

    def __init__(
        self,
        *,
        driver: Driver,
        queries: Queries,
        readiness: Readiness,
        reported_down_by: Callable[[], Sequence[str]],
        bound: str,
        socket: str,
        keys: Callable[[], Sequence[ClusterKey | None]],
        store: Store,
        counters: Mapping[str, Counters],
        hide_after: Callable[[], float],
        sources: Callable[[], Sequence["SeedSource"]],
        datacenter: str | None = None,
    ) -> None:
        """`reported_down_by` returns the peers that consider this node down.

        `keys`: see `mesh.curve.Keys`. `hide_after` returns that setting of `[remote]`, and
        `sources` what the sources in `join` have found.

        `bound` and `socket` are the addresses on which it listens; `counters` has the counters of
        each part.
        """
        self._driver = driver
        self._replica = driver.replica
        self._queries = queries
        self._readiness = readiness
        self._reported_down_by = reported_down_by
        self._bound = bound
        self._socket = socket
        self._keys = keys
        self._store = store
        self._counters = counters
        self._datacenter = datacenter
        self._hide_after = hide_after
        self._sources = sources
        self._began = driver.now()

    def hello(self) -> dict[str, Any]:
        """Return the identity of this agent."""
        return {
            "node": self._replica.id.node,
            "incarnation": self._replica.id.incarnation,
            "cluster": self._replica.cluster,
            "version": __version__,
            "api": API_VERSION,
            "wire": WIRE_VERSION,
            "pid": os.getpid(),
            "offers": ["resume", "owner", "retry"],
        }

    def report(self) -> dict[str, Any]:
        """Return the status of this agent: the contract's map, and the counters."""
        members, instances = self._queries.counts()
        return {
            "node": self._replica.id.node,
            "incarnation": self._replica.id.incarnation,
            "cluster": self._replica.cluster,
            "version": __version__,
            "wire": WIRE_VERSION,
            "ready": self._readiness.ready,
            "alone": self._readiness.alone,
            "join": list(self._sources()),
            **self._isolation(),
            **self._overload(),
            "bind": self._bound,
            "advertise": self._replica.endpoint,
            "reported_down_by": list(self._reported_down_by()),
            "socket": self._socket,
            "pid": os.getpid(),
            "uptime_ms": round((self._driver.now() - self._began) * 1000),
            "secure": None not in self._keys(),
            "key": self._key(),
            "state_error": self._store.error,
            "state_unread": self._store.recall.is_unread,
            "datacenter": self._datacenter,
            "gateways": sorted(self._replica.gateways()),
            "hide_after_ms": round(self._hide_after() * 1000),
            "timing": {
                f"{name}_ms": round(seconds * 1000)
                for name, seconds in asdict(self._replica.timing).items()
            },
            "members": members,
            "instances": instances,
            "counters": self._counted(),
        }

    def _key(self) -> str | None:
        """Return the fingerprint of the cluster key in use."""
        return next((key.fingerprint for key in self._keys() if key is not None), None)

    def when_ready(self, then: Callable[[], None]) -> None:
        """Call `then` once the agent is ready."""
        self._readiness.wait(WAIT_MS_MAX, then)

    def line(self) -> str:
        """Return the status in one line, for the service manager."""
        members, instances = self._queries.counts()
        doubts = "probably cut off, " if self._driver.isolation() else ""
        behind = "overloaded, " if self._driver.overload() else ""
        alone = "alone, " if self._readiness.alone else ""
        verb = "read" if self._store.recall.is_unread else "written"
        unsaved = f"state cannot be {verb}, " if self._store.error else ""
        ready = "" if self._readiness.ready else "not ready, "
        states = ", ".join(f"{count} {state}" for state, count in members.items())
        return (
            f"{ready}{alone}{doubts}{behind}{unsaved}nodes: {states}; "
            f"instances: {instances['total']}, {instances['local']} of them here"
        )

    def _isolation(self) -> dict[str, Any]:
        """Return whether most peers are silent, and since when: then this agent is isolated."""
        isolation = self._driver.isolation()
        if isolation is None:
            return {"isolated": False, "isolated_since": None}
        began = self._driver.wall_ms() - round(isolation.seconds * 1000)
        return {"isolated": True, "isolated_since": rfc3339(began)}

    def _overload(self) -> dict[str, Any]:
        """Return whether this agent does not keep up, since when, and its longest delay."""
        overload = self._driver.overload()
        if overload is None:
            return {"overloaded": False, "overloaded_since": None, "overload_delay_ms": 0}
        began = self._driver.wall_ms() - round(overload.seconds * 1000)
        return {
            "overloaded": True,
            "overloaded_since": rfc3339(began),
            "overload_delay_ms": round(overload.delay * 1000),
        }

    def _counted(self) -> dict[str, int]:
        """Return all counters by `part.name`."""
        counted = {}
        for part, counters in self._counters.items():
            for what, number in counters.items():
                words = what if isinstance(what, tuple) else (what,)
                counted[".".join((part, *words))] = number
        return dict(sorted(counted.items()))
