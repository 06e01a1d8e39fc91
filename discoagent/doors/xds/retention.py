"""The follower's instances, and those that stay while the agent knows too little of other nodes.

An agent that lacks its peers loses the instances of other nodes, although clients may still
reach them. So an instance whose removal the agent has only inferred is kept as a fallback, until a
fresh status confirms that the agent has its peers. A removal that the instance's own node has
announced applies at once, and so does a pause.
"""

import asyncio
import time
from contextlib import suppress
from math import inf

from discoagent.client.watching.rows import RowKey, key_of
from discoagent.client.watching.view import MISSING_SECONDS_MAX
from discoagent.core.entry import CauseWord
from discoagent.doors.follower import Follower
from discoagent.doors.xds import reports
from discoagent.errors import DiscoError
from discoagent.model.instance import Event, Instance, JsonView, row_of
from discoagent.model.pauses import Pauses
from discoagent.model.peer_counts import PeerCounts
from discoagent.model.rows import NAME, Row

LOOK_SECONDS = 0.5  # between two looks at the status
CATCH_UP_SECONDS = MISSING_SECONDS_MAX  # the instances of peers arrive only after their greetings
RESTARTING_PEERS_MIN = 4  # as for `isolated`: fewer peers may well have failed together

_INFERRED = (None, CauseWord.UNKNOWN, CauseWord.NODE_DOWN)


class Retention:
    """The instances that the door shows. Services are named in lower case."""

    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        self._kept: dict[str, dict[RowKey, Row]] = {}  # by service
        self._pauses = Pauses()  # read only while instances are kept
        self._cut_off_until = -inf
        self._changed: set[str] = set()
        self._has_changes, self._has_removals = asyncio.Event(), asyncio.Event()
        follower.subscribe(self._apply)

    @property
    def node(self) -> str:
        """The name of this node."""
        return self._follower.node

    def rows(self, service: str) -> list[Row]:
        """Return the instances of a service that the agent lists, usable or not."""
        return self._follower.rows(service)

    def lost_rows(self, service: str) -> list[Row]:
        """Return the instances of a service that are kept although the agent has lost them."""
        rows = list(self._kept.get(service, {}).values())
        if not self._pauses.selectors:
            return rows
        return [it for it in rows if not self._pauses.selects(Instance.from_row(it))]

    def spellings(self, service: str) -> set[str]:
        """Return the names under which the instances of a service are registered."""
        return {
            *self._follower.spellings(service),
            *(it[NAME] for it in self._kept.get(service, ())),
        }

    @property
    def is_complete(self) -> bool:
        """True if a service that the door does not know can be taken not to exist."""
        status = self._follower.status
        has_caught_up = status.get("ready") and status["uptime_ms"] >= CATCH_UP_SECONDS * 1000
        return bool(has_caught_up) and not self._was_cut_off(status)

    async def wait_for_changes(self) -> None:
        """Wait until `pop_changes` has a service."""
        await self._has_changes.wait()

    def pop_changes(self) -> set[str]:
        """Return the services that have changed since the last call."""
        self._has_changes.clear()
        changed, self._changed = self._changed, set()
        return changed

    async def run(self) -> None:
        """Apply the inferred removals that can be trusted, until this is cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_SECONDS):
                    await self._has_removals.wait()
            self._has_removals.clear()
            if self._was_cut_off(self._follower.status):
                reports.retained(sum(map(len, self._kept.values())))
                step = self._read_pauses
            else:
                reports.retained(0)
                step = self._confirm_removals
            if self._kept:
                with suppress(DiscoError):  # the door logs that the agent is away
                    await step()
            else:
                self._pauses = Pauses()

    async def _read_pauses(self) -> None:
        has_rules = self._follower.status.get("traffic_rules")
        pauses = Pauses((await self._follower.disco.traffic())["rules"] if has_rules else ())
        if pauses.selectors != self._pauses.selectors:
            self._pauses = pauses
            for service in self._kept:
                self._mark_changed(service)

    async def _confirm_removals(self) -> None:
        # The follower's status may be a second old. A new one speaks only for earlier removals.
        earlier = [row for rows in self._kept.values() for row in rows.values()]
        status = await self._follower.disco.status()
        if status["ready"] and not self._was_cut_off(status):
            for row in earlier:
                service, key = row[NAME].lower(), key_of(row)
                if self._kept.get(service, {}).get(key) is row:
                    self._follow_agent(service, key)

    def _was_cut_off(self, status: JsonView) -> bool:
        """Record a status; return whether the agent lacks its peers, or did so a moment ago."""
        now, peers = time.monotonic(), PeerCounts.from_status(status)
        # Hosts that refuse, as behind a rejecting firewall, do not make the agent isolated.
        are_restarting = peers.restarting >= RESTARTING_PEERS_MIN
        # The agent finally sets its peers down, and then shows no other sign.
        has_given_up = now < self._cut_off_until and peers.down > 0
        lacks_peers = not peers.alive and (are_restarting or has_given_up)
        if status.get("alone") or status.get("isolated") or lacks_peers:
            self._cut_off_until = now + CATCH_UP_SECONDS
        return now < self._cut_off_until

    def _apply(self, event: Event) -> None:
        about = event.instance or event.before
        if about is None:
            return
        service, row = about.service.lower(), row_of(about)
        if event.kind == "removed" and event.cause in _INFERRED and about.node != self.node:
            self._kept.setdefault(service, {})[key_of(row)] = row
            self._has_removals.set()
            self._mark_changed(service)
        else:
            self._follow_agent(service, key_of(row))

    def _follow_agent(self, service: str, key: RowKey) -> None:
        """Show an instance as the agent has it from now on."""
        if (kept := self._kept.get(service)) is not None:
            kept.pop(key, None)
            if not kept:
                del self._kept[service]
        self._mark_changed(service)

    def _mark_changed(self, service: str) -> None:
        self._changed.add(service)
        self._has_changes.set()
