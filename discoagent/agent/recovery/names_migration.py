"""The migration that joins two stored states of one host, which have different node names.

Releases up to 0.19.0 copied the entries at a rename, and kept a state for each name. So both may
have outdated copies. Today a state is renamed in place. One is set aside only if the host was not
recognised, as in a state of those releases, or after a change of its machine id.

A state consists of *facts*: each registration, the maintenance of each instance, each id and the
node, and each check of the node. For each fact the latest change wins, and its end is a change too.
A state that never had a fact does not affect it.

`updated_ms` cannot order the changes, because a check result or a new address also advances it.
Instead, a state that is joined or taken back records a *version* of each fact: a digest and a
logical time. A fact that no longer matches its digest has changed since.

So a request that only repeats an outdated copy is not a change, and the merge undoes it. And a
deregistration also ends the other name's copy, even one that was registered again with a new port.
"""

from collections.abc import Iterable
from dataclasses import replace
from math import inf
from struct import Struct
from typing import NamedTuple
from zlib import crc32

from discoagent.agent.recovery.merge_input import MergeInput, joined_tombstones
from discoagent.agent.stored.deadlines import deadline_rows
from discoagent.agent.stored.interim import ref_of
from discoagent.agent.stored.maintained import UserKey, maintained_rows
from discoagent.agent.stored.node_health import NodeCheck, StoredNode
from discoagent.agent.stored.rows import FormerEntry, carried_over, node_row, tombstone_row
from discoagent.agent.stored.shortening import fitted
from discoagent.agent.stored.tombstones import deregistered, replaced, tombstones_of
from discoagent.agent.stored.traffic import traffic_rows
from discoagent.agent.stored.turn import beside_other_maint
from discoagent.core.chain import MEMBER_KEY
from discoagent.core.digest import name_hash
from discoagent.core.entry import Entry, Kind
from discoagent.model.check import Json, after_reboot, of
from discoagent.model.instance import MAINT, Body, Mode
from discoagent.store.rows import Key, Read, StoredEntry

ENDS_KEPT = 20_000  # versions of facts that have ended; the oldest are dropped
_ENDED = 0  # in place of a digest
_VERSION = Struct(">QQQ")  # fact, time, digest
_CHECKSUM_BYTES = 4
_NODE_MAINT = name_hash("maint")


class _Version(NamedTuple):
    time: int
    digest: int


_UNKNOWN = _Version(0, _ENDED)


class _State(MergeInput):
    """The rows of one node name, and the versions of its facts."""

    def __init__(self, read: Read, boot: int | None, after: int = 0) -> None:
        """`boot` is the present one. Changes since the recorded versions are later than `after`."""
        super().__init__(read.entries.values(), boot)
        self.entries = {key: self.reader.read(row) for key, row in self.rows.items()}
        self.recorded = _unpack(read.versions)
        self.versions = dict(self.recorded)
        now = max(read.incarnation, after + 1, self.time + 1)
        digests = self._digests()
        for fact in self.versions.keys() | digests.keys():
            digest = digests.get(fact, _ENDED)
            if digest != self.version(fact).digest:
                self.versions[fact] = _Version(now, digest)

    @property
    def time(self) -> int:
        """The time of the latest change."""
        return max((it.time for it in self.versions.values()), default=0)

    def version(self, fact: int) -> _Version:
        return self.versions.get(fact, _UNKNOWN)

    def registration(self, key: Key) -> int:
        return _registration(self.entries[key].entry)

    def result(self, check: Json) -> Json:
        """Return a check without a result of an earlier boot."""
        return after_reboot(check) if self.reader.rebooted else check

    def _digests(self) -> dict[int, int]:
        facts: dict[int, object] = {_NODE_MAINT: self.maint}
        for name, check in self.checks.items():
            facts[_node_check(name)] = of(check.held).packed(), check.private, check.uid
        for user_key, maintained in self.maintained.items():
            facts[_id_maintenance(user_key)] = maintained.mode
        for key, it in self.entries.items():
            facts[_registration(it.entry)] = _requested(it)
            facts[_maintenance(key)] = _maint_of(it.entry)
        return {fact: name_hash(repr(it)) for fact, it in facts.items() if it is not None}


def continued(own: Read, former: Read | None) -> Read:
    """Return the state with which a name continues, with the versions of its facts.

    `former` is the state that this host has written under its former name, if any.
    """
    if former is None:
        return own._replace(versions=_pack(_State(own, None).versions))
    mark = former.entries[MEMBER_KEY]
    older = _State(own, mark.boot)
    newer = _State(former, mark.boot, after=older.time)
    states = newer, older  # the first wins a tie: it has the latest results of the checks
    node = _node(states)
    rows = [mark, *([node_row(node)] if older.has_node or newer.has_node else [])]
    rows += traffic_rows(former.entries.values())
    rows += deadline_rows((*own.entries.values(), *former.entries.values()))
    tombstones = joined_tombstones(older, newer)
    facts = older.versions.keys() | newer.versions.keys()
    versions = {fact: _latest(states, fact).version(fact) for fact in facts}
    modes_kept: dict[Key, Mode | None] = {}
    for key in dict.fromkeys((*older.entries, *newer.entries)):
        holders = [it for it in states if key in it.entries and _lasts(it.entries[key], states)]
        if not holders:
            continue
        winner = max(holders, key=lambda it: it.version(it.registration(key)).time)
        won = winner.registration(key)
        for lost in {it.registration(key) for it in holders} - {won}:
            # Not the present time: a third name may have changed it after the winner's change.
            versions[lost] = _Version(versions[won].time, _ENDED)
        modes = {it: _maint_of(it.entries[key].entry) for it in holders}
        maint = _merged_maint(modes, _maintenance(key))
        modes_kept[key] = maint
        rows.append(_row(winner, key, maint, node))
        for name in tombstones_of(winner.entries[key].entry):
            tombstones.discard(name)
    rows += [*map(tombstone_row, tombstones), *_maintained(states, modes_kept)]
    return own._replace(entries={row.key: row for row in rows}, versions=_pack(versions))


def _maintained(states: tuple[_State, ...], modes: dict[Key, Mode | None]) -> list[StoredEntry]:
    """Return the rows of the ids in maintenance. That of an instance follows its joined mode."""
    kept = {}
    for name in dict.fromkeys(name for it in states for name in it.maintained):
        state = _latest(states, _id_maintenance(name))
        held = state.entries.get(name.key)
        if (it := state.maintained.get(name)) is not None and (
            it.absent_ms is not None or held is None or modes.get(name.key) == _maint_of(held.entry)
        ):
            kept[name] = it
    return maintained_rows(kept.items())


def _latest(states: Iterable[_State], fact: int) -> _State:
    return max(states, key=lambda it: it.version(fact).time)


def _merged_maint(modes: dict[_State, Mode | None], fact: int) -> Mode | None:
    """Return the latest maintenance, or a longer one that the latest name has never seen."""
    latest = _latest(modes, fact)
    if (mode := modes[latest]) is None:
        return None
    seen = latest.recorded.get(fact, _UNKNOWN).time
    unseen = [it for state, it in modes.items() if it and state.version(fact).time > seen]
    return max([mode, *unseen], key=lambda it: inf if it.until_ms is None else it.until_ms)


def _lasts(former: FormerEntry, states: tuple[_State, ...]) -> bool:
    """Return whether a registration has not ended.

    In a state up to 0.11.0 only a tombstone tells that. No migration can turn it into a version,
    because it lacks the owner.
    """
    entry = former.entry
    fact, tombstone = _registration(entry), deregistered(entry.key, ref_of(entry))
    has_ended = _latest(states, fact).version(fact).digest == _ENDED
    return not has_ended and not any(tombstone in it.tombstones for it in states)


def _row(state: _State, key: Key, maint: Mode | None, node: StoredNode) -> StoredEntry:
    """Return the row of an entry with this maintenance, and with the health of the node."""
    row, former = state.rows[key], state.entries[key]
    if (body := _body(former.entry)) is None:
        return row
    body = body._replace(
        mode=maint or _draining(body), checks=tuple(map(state.result, body.checks))
    )
    entry = replace(former.entry, body=fitted(node.stamp(body)))
    return carried_over(row, former._replace(entry=entry))


def _node(states: tuple[_State, ...]) -> StoredNode:
    checks: dict[str, NodeCheck] = {}
    for name in dict.fromkeys(name for it in states for name in it.checks):
        state = _latest(states, _node_check(name))
        if (check := state.checks.get(name)) is not None:
            checks[name] = check._replace(held=state.result(check.held))
    node = StoredNode()
    node.set(_merged_maint({it: it.maint for it in states}, _NODE_MAINT), checks)
    if last := next((it for it in states if it.turn), None):
        node.set_turn(last.turn if last.maint == node.maint else beside_other_maint(last.turn))
    return node


# -- facts -----------------------------------------------------------------------------------------


def _registration(entry: Entry) -> int:
    """Return the fact of one registration. Its end does not affect another one with that key."""
    return name_hash(replaced(entry.key, ref_of(entry), entry.owner))


def _maintenance(key: Key) -> int:
    return name_hash(f"maint {int(key[0])} {key[1]}/{key[2]}")


def _id_maintenance(name: UserKey) -> int:
    return name_hash(f"maint of uid {name.uid} {name.key[1]}/{name.key[2]}")


def _node_check(name: str) -> int:
    return name_hash(f"check {name}")


def _requested(former: FormerEntry) -> object:
    """Return the parts of an entry that only a request changes, except for its maintenance."""
    if (body := _body(former.entry)) is None:
        return former.entry.body
    address = body.address if former.address_given else None
    labels = body.tags, sorted(body.meta.items()), sorted(body.extras.items())
    checks = [of(it).packed() for it in body.checks], former.private
    return address, body.port, labels, checks, body.lifetime.packed(), _draining(body)


def _body(entry: Entry) -> Body | None:
    assert isinstance(entry.body, bytes)
    return Body.unpack(entry.body) if entry.kind is Kind.SERVICE else None


def _maint_of(entry: Entry) -> Mode | None:
    body = _body(entry)
    return body.mode if body and body.mode and body.mode.state == MAINT else None


def _draining(body: Body) -> Mode | None:
    return body.mode if body.mode and body.mode.state != MAINT else None


# -- the stored form of the versions ---------------------------------------------------------------


def _pack(versions: dict[int, _Version]) -> bytes:
    ended = sorted((it.time, fact) for fact, it in versions.items() if it.digest == _ENDED)
    dropped = {fact for _, fact in ended[:-ENDS_KEPT]}
    raw = b"".join(_VERSION.pack(fact, *it) for fact, it in versions.items() if fact not in dropped)
    return crc32(raw).to_bytes(_CHECKSUM_BYTES, "big") + raw


def _unpack(packed: bytes) -> dict[int, _Version]:
    """Return no versions if they are damaged: all facts then count as changed."""
    checksum, raw = packed[:_CHECKSUM_BYTES], packed[_CHECKSUM_BYTES:]
    if int.from_bytes(checksum, "big") != crc32(raw):
        return {}
    return {fact: _Version(time, digest) for fact, time, digest in _VERSION.iter_unpack(raw)}
