"""The registry of this node's own entries: its parts, connected to each other.

The agent restores the entries of its previous incarnation before it contacts any peer.
An entry is registered again if its owner is still running. Otherwise it ends, with the cause.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from discoagent.agent.driver import Driver
from discoagent.agent.health import targets
from discoagent.agent.health.checker import Checker
from discoagent.agent.health.schedule import Hurry
from discoagent.agent.host import credentials, exit_status
from discoagent.agent.host.access import Privileges
from discoagent.agent.host.processes import Process
from discoagent.agent.lifetimes import Lifetimes
from discoagent.agent.local_api.queries import Queries
from discoagent.agent.local_api.replies import Caller, Replies
from discoagent.agent.registry.admission import Admission
from discoagent.agent.registry.entries import Entries
from discoagent.agent.registry.instances import Instances
from discoagent.agent.registry.maintenance import Maintenance
from discoagent.agent.registry.named_checks import NamedChecks
from discoagent.agent.registry.node_checks import NodeChecks
from discoagent.agent.registry.node_state import NodeState
from discoagent.agent.registry.service_files import Reloads, ServiceFiles
from discoagent.agent.registry.tracked import TrackedMetas
from discoagent.agent.stored.local_state import LocalState
from discoagent.agent.stored.node_health import NODE_KEY, as_stored
from discoagent.agent.stored.persistence import TOMBSTONE, boot_of, marks_given_addresses
from discoagent.agent.stored.rows import from_store
from discoagent.core.effects import EntryEvent, EventKind
from discoagent.core.entry import Cause, CauseWord, Entry, Key, Kind
from discoagent.endpoints import parse
from discoagent.errors import DiscoError
from discoagent.model.instance import Body, is_plain, unpack_owner
from discoagent.store.rows import StoredEntry
from discoagent.system.troubles import Troubles

LEASE_LEFT_MIN = 3.0  # seconds: a lease could not be renewed while the agent was not running


class LocalRegistry:
    """The parts of one incarnation that register and change entries."""

    def __init__(
        self,
        *,
        loop: asyncio.AbstractEventLoop,
        driver: Driver,
        queries: Queries,
        uid: int,
        privileges: Privileges,
        boot: str,
        socket: str,
        services_dir: str | None,
        reload: Reloads,
        adopts: bool = False,
    ) -> None:
        """`uid` is the agent's user; check commands get `socket` in their environment.

        `services_dir` has the service files; `reload` reloads the whole configuration. `adopts`:
        see `Checker`.
        """
        replica = driver.replica
        self.lifetimes = Lifetimes(loop, self._ended, boot=boot)
        self.local_state = LocalState()
        environment = {"DISCO_NODE": replica.id.node, "DISCO_SOCKET": socket}
        self.checking = Checker(
            loop,
            self._checked,
            uid=uid,
            environment=environment,
            barred=partial(targets.barred, privileges),
            adopts=adopts,
            expired=self._expired,
        )
        address = parse(replica.endpoint).host
        self._entries = Entries(
            rows=queries.rows,
            driver=driver,
            lifetimes=self.lifetimes,
            local_state=self.local_state,
            uid=uid,
            gone=self._gone,
        )
        admission = Admission(uid, privileges)
        self.instances = Instances(self._entries, queries, self.checking, admission, address)
        self._node = NodeState(
            loop=loop, driver=driver, entries=self._entries, instances=self.instances
        )
        self.maintenance = Maintenance(
            loop=loop,
            entries=self._entries,
            instances=self.instances,
            node=self._node,
            privileges=privileges,
        )
        self._node_checks = NodeChecks(
            entries=self._entries,
            state=self._node,
            checking=self.checking,
            admission=admission,
            privileges=privileges,
            address=address,
        )
        self._named_checks = NamedChecks(
            entries=self._entries,
            instances=self.instances,
            checking=self.checking,
            admission=admission,
            privileges=privileges,
        )
        self.tracked = TrackedMetas(self._entries)
        self.services = ServiceFiles(
            directory=services_dir,
            entries=self._entries,
            instances=self.instances,
            node_checks=self._node_checks,
            uid=uid,
            privileges=privileges,
            reload=reload,
        )

    def handlers(self, replies: Replies) -> Mapping[type, Callable[[Caller, Any], None]]:
        """Return the handlers of the operations for checks, for the node and for service files."""
        parts = (self.maintenance, self._node_checks, self._named_checks, self.services)
        return {call: it for part in parts for call, it in part.handlers(replies).items()}

    def revive_node(self) -> None:
        """Continue the checks and the maintenance of the node from the previous incarnation."""
        self._node.revive()
        self._node_checks.revive()
        self.maintenance.end_in_time(NODE_KEY, self.local_state.node.maint)

    def revive(self, entry: Entry) -> None:
        """Continue the checks and the mode of an entry from the previous incarnation."""
        raw = entry.body
        if entry.kind is Kind.SERVICE and isinstance(raw, bytes) and not is_plain(raw):
            body = Body.unpack(raw)
            uid, private = unpack_owner(entry.owner).uid, self.local_state.private.get(entry.key)
            self.checking.bind(entry.key, uid, body, Hurry.NONE, private)
            self.maintenance.end_in_time(entry.key, body.mode)

    def _ended(self, keys: Sequence[Key], word: str) -> None:
        self._entries.ended([key for key in keys if not self.instances.give_back(key)], word)

    def _gone(self, key: Key) -> None:
        self.instances.forget(key)

    def _checked(self, key: Key) -> None:
        if key[0] is Kind.MEMBER:
            self._node_checks.checked(key)
        else:
            self.instances.checked(key)

    def _expired(self, key: Key) -> None:
        self.instances.expire(key)

    def close(self) -> None:
        """Stop all checks and timers. No entry ends because of this."""
        self.maintenance.close()
        self._node.close()
        self.instances.losses.clear()
        self.checking.close()
        self.lifetimes.close()


class Restored(NamedTuple):
    """The restored entries, and those that have ended: their causes by key, and their events."""

    kept: list[StoredEntry]
    ended: dict[Key, Cause]
    events: list[EntryEvent]


def restore(
    rows: Sequence[StoredEntry],
    *,
    driver: Driver,
    lifetimes: Lifetimes,
    local_state: LocalState,
    revive: Callable[[Entry], None],
    losses: Troubles,
) -> Restored:
    """Register the entries that have not ended; `revive` continues their checks.

    `losses` gets those that cannot be restored.
    """
    restored = Restored([], {}, [])
    # Peers that still show these entries see no difference. For peers that had set this node to
    # down, the entries return.
    wall_ms = driver.wall_ms()
    back = Cause(CauseWord.NODE_RETURNED, b"", wall_ms)
    boot = boot_of(driver.replica.own)
    all_given = not marks_given_addresses(rows)  # any address may have been given, so each stays
    node = next((row for row in rows if row.key == NODE_KEY), None)
    if node is not None:
        local_state.node.restore(node)
        restored.kept.append(node)
    for row in rows:
        if row.kind == Kind.MEMBER:
            if row[:2] == TOMBSTONE:
                local_state.tombstones.restore(row.id)
                restored.kept.append(row)
            continue
        body = from_store(row).body
        body = local_state.node.restored(body) if row.kind == Kind.SERVICE else body
        entry = Entry(Kind(row.kind), row.name, row.id, row.owner, body)
        try:
            bound = _bound(row, entry, lifetimes, boot, wall_ms)
        except DiscoError as error:  # the agent must start nevertheless
            text = f"{entry.name}/{entry.id} is not restored: {error}"
            losses.report(entry.key, text, "it is missing until its program registers it again")
            bound = False
        if bound:
            local_state.private.restore(entry.key, row.private)
            driver.restore(entry, back)
            revive(entry)
            given = entry.kind is Kind.SERVICE and (all_given or row.address_given)
            if given:
                local_state.given.keys.add(entry.key)
            kept = row if body is row.body else row._replace(body=as_stored(body))
            restored.kept.append(kept._replace(address_given=True) if given else kept)
        else:
            cause = Cause(_ending(entry), b"", wall_ms)
            restored.ended[entry.key] = cause
            restored.events.append(
                EntryEvent(EventKind.REMOVED, driver.replica.id.node, None, entry, cause, clock=0)
            )
    return restored


def _ending(entry: Entry) -> str:
    """Return the word of the cause for which an entry's process has ended."""
    named = credentials.process_of(entry.owner)
    assert named is not None  # only entries with a process can have ended
    return exit_status.cause(*named, None)


def _bound(row: StoredEntry, entry: Entry, lifetimes: Lifetimes, boot: int, wall_ms: int) -> bool:
    """Bind an entry to its process or lease; return False if the process has ended."""
    named = credentials.process_of(row.owner)
    if named is not None:
        process = lifetimes.processes.find(named[0], restored=True)
        if process is None or process.identity != row.owner[: len(process.identity)]:
            return False  # it has ended, and the pid may have been reused
        lifetimes.bind(entry.key, process, _wrapper(row, lifetimes))
    elif row.ttl_ms is not None:
        ttl = row.ttl_ms / 1000
        if row.uptime_ms is not None and row.boot == boot:
            left = row.uptime_ms / 1000 - lifetimes.leases.now
        else:  # after a reboot only the wall clock is left
            left = ((row.deadline_ms or 0) - wall_ms) / 1000
        lifetimes.leases.grant(entry.key, ttl, left=max(min(left, ttl), LEASE_LEFT_MIN))
    return True


def _wrapper(row: StoredEntry, lifetimes: Lifetimes) -> Process | None:
    if row.wrapper_pid is None:
        return None
    wrapper = lifetimes.processes.find(row.wrapper_pid, restored=True)
    return wrapper if wrapper is not None and wrapper.facts.start == row.wrapper_start else None
