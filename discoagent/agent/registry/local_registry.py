"""The registry of this node's own entries: its parts, connected to each other.

The agent restores the entries of its previous incarnation before it contacts any peer.
An entry is registered again if its owner is still running. Otherwise it ends, with the cause.
After a reboot the checks lose their results first, so that no step of the new chain has them.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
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
from discoagent.agent.local_api.queries import Queries, body_of
from discoagent.agent.local_api.replies import Caller, Replies
from discoagent.agent.registry.admission import Admission
from discoagent.agent.registry.entries import Entries
from discoagent.agent.registry.instances import Instances, fitted
from discoagent.agent.registry.maintenance import Maintenance
from discoagent.agent.registry.named_checks import NamedChecks
from discoagent.agent.registry.node_checks import NodeChecks
from discoagent.agent.registry.node_state import NodeState
from discoagent.agent.registry.service_files import Reloads, ServiceFiles
from discoagent.agent.registry.tracked import TrackedMetas
from discoagent.agent.stored.local_state import LocalState
from discoagent.agent.stored.node_health import NODE_KEY, StoredNode
from discoagent.agent.stored.rows import (
    FormerEntry,
    RowReader,
    carried_over,
    node_of,
    node_row,
    tombstone_of,
)
from discoagent.core.effects import EntryEvent, EventKind
from discoagent.core.entry import Cause, CauseWord, Entry, Key, Kind
from discoagent.endpoints import parse
from discoagent.errors import DiscoError
from discoagent.model.check import after_reboot
from discoagent.model.instance import HEALTHY, PACKED_PASSING, Body, is_plain, unpack_owner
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
        self._node_checks.revive(self._hurry())
        self.maintenance.end_in_time(NODE_KEY, self.local_state.node.maint)

    def revive(self, entry: Entry) -> None:
        """Continue the checks and the mode of an entry from the previous incarnation."""
        raw = entry.body
        if entry.kind is Kind.SERVICE and isinstance(raw, bytes) and not is_plain(raw):
            body = Body.unpack(raw)
            uid, private = unpack_owner(entry.owner).uid, self.local_state.private.get(entry.key)
            self.checking.bind(entry.key, uid, body, self._hurry(), private)
            self.maintenance.revive(entry.key, body.mode)

    def _hurry(self) -> Hurry:
        return Hurry.BOOT if self.local_state.rebooted else Hurry.NONE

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
        self.services.close()
        self.maintenance.close()
        self._node.close()
        self.instances.losses.clear()
        self.checking.close()
        self.lifetimes.close()


class Restored(NamedTuple):
    """The restored entries, the causes of those that have ended, and the events of all changes."""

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
    member = Kind.MEMBER
    no_entries = [row for row in rows if row.kind == member]
    reader = RowReader(no_entries, driver.replica.own)
    node = driver.replica.id.node
    local_state.rebooted = reader.rebooted
    if reader.node_row is not None:
        restored.kept.append(_restore_node(reader.node_row, local_state))
    restored.kept.extend(_restore_tombstones(no_entries, local_state))
    entries: list[Entry] = []
    for row in (it for it in rows if it.kind != member):
        former = reader.read(row)
        entry, key = former.entry, former.entry.key  # all tables share this key, to save memory
        try:
            bound = _bound(key, former, lifetimes, wall_ms)
        except DiscoError as error:  # the agent must start nevertheless
            text = f"{entry.name}/{entry.id} is not restored: {error}"
            losses.report(key, text, "it is missing until its program registers it again")
            bound = False
        if bound:
            if reader.rebooted and (reset := _unchecked(entry, local_state.node, wall_ms)):
                cause = Cause(CauseWord.CHECK, b"", wall_ms)
                event = EntryEvent(EventKind.UPDATED, node, reset, entry, cause, clock=0)
                restored.events.append(event)  # for watches that resume from before the reboot
                entry, former = reset, former._replace(entry=reset)
            local_state.private.restore(key, former.private)
            entries.append(entry)
            if former.address_given:
                local_state.given.keys.add(key)
            restored.kept.append(carried_over(row, former))
        else:
            cause = Cause(_ending(entry), b"", wall_ms)
            restored.ended[key] = cause
            restored.events.append(EntryEvent(EventKind.REMOVED, node, None, entry, cause, clock=0))
    driver.restore(entries, back)
    for entry in entries:
        revive(entry)
    return restored


def _restore_node(row: StoredEntry, local_state: LocalState) -> StoredEntry:
    """Restore the maintenance and the checks of the node; return their new row."""
    maint, checks = node_of(row)
    if local_state.rebooted:
        checks = {key: it._replace(held=after_reboot(it.held)) for key, it in checks.items()}
    local_state.node.set(maint, checks)
    return node_row(local_state.node)


def _restore_tombstones(rows: Sequence[StoredEntry], local_state: LocalState) -> list[StoredEntry]:
    """Restore the tombstones; return their rows."""
    found = {name: row for row in rows if (name := tombstone_of(row)) is not None}
    for name in found:
        local_state.tombstones.restore(name)
    return list(found.values())


def _unchecked(entry: Entry, node: StoredNode, wall_ms: int) -> Entry | None:
    """Return an instance without the results of an earlier boot; None if nothing changes."""
    if entry.kind is not Kind.SERVICE:
        return None
    raw = body_of(entry)
    if node.copy == HEALTHY and is_plain(raw) and raw.startswith(PACKED_PASSING):
        return None
    stored = Body.unpack(raw)
    body = node.stamp(stored._replace(checks=tuple(map(after_reboot, stored.checks))))
    if body == stored:
        return None
    return replace(entry, body=fitted(body._replace(updated_ms=max(wall_ms, body.updated_ms))))


def _ending(entry: Entry) -> str:
    """Return the word of the cause for which an entry's process has ended."""
    named = credentials.process_of(entry.owner)
    assert named is not None  # only entries with a process can have ended
    return exit_status.cause(*named, None)


def _bound(key: Key, former: FormerEntry, lifetimes: Lifetimes, wall_ms: int) -> bool:
    """Bind an entry to its process or lease; return False if the process has ended."""
    entry, lease = former.entry, former.lease
    named = credentials.process_of(entry.owner)
    if named is not None:
        process = lifetimes.processes.find(named[0], restored=True)
        if process is None or not entry.owner.startswith(process.identity):
            return False  # it has ended, and the pid may have been reused
        lifetimes.bind(key, process, _wrapper(former, lifetimes))
    elif lease is not None:
        if lease.deadline is not None:
            left = lease.deadline - lifetimes.leases.now
        else:  # after a reboot only the wall clock is left
            left = (lease.wall_ms - wall_ms) / 1000
        lifetimes.leases.grant(key, lease.ttl, left=max(min(left, lease.ttl), LEASE_LEFT_MIN))
    return True


def _wrapper(former: FormerEntry, lifetimes: Lifetimes) -> Process | None:
    if former.wrapper is None:
        return None
    pid, start = former.wrapper
    wrapper = lifetimes.processes.find(pid, restored=True)
    return wrapper if wrapper is not None and wrapper.facts.start == start else None
