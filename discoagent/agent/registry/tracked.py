"""The presence metas of this node: tracking, changing and removing them.

Each change is a step of this node's chain. Each `track` adds a new meta. The key of its entry is
the topic and the id of the meta, which is unique on this node; the presence key is in the body. So
a presence key can have many metas, and a meta has the same id after a restart of the agent.
"""

import os

from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.local_api.operations import RetrackCall, TrackCall, UntrackCall
from discoagent.agent.registry.entries import Entries, Ownership, Stamp
from discoagent.agent.registry.meta_refs import MetaRefs
from discoagent.agent.stored.interim import ref_of
from discoagent.agent.stored.tombstones import untracked
from discoagent.api.rules import MetaName
from discoagent.core.entry import CauseWord, Entry, Key, Kind
from discoagent.errors import Conflict, InvalidRequest, NoInstance, Refused, shorten
from discoagent.model.instance import body_of, unpack_owner
from discoagent.model.presence import MetaBody, meta_id
from discoagent.model.rows import Row


class TrackedMetas:
    """This node's metas. A request is executed immediately, or refused without any effect."""

    def __init__(self, entries: Entries) -> None:
        self._entries = entries
        self._refs = MetaRefs(entries)

    def track(self, call: TrackCall, asker: ClientCredentials) -> tuple[Row, bool]:
        """Add a meta, or repeat its registration; return its row, and whether it existed before."""
        ownership = self._entries.ownership(call.lifetime, call.wrapper, asker)
        key = self._free_key(call.topic) if call.id is None else _key_of(call.topic, call.id)
        before = self._entries.get(key)
        if before is None:
            return self._add(call, key, ownership)
        if ownership.owns(before):
            return self._change(call, before, ownership), True
        if not self._entries.owner_is_running(before):
            self._entries.make_way(before)
            return self._add(call, key, ownership)
        owner = self._entries.describe_owner(before, asker)
        kind = self._entries.kind(before)
        raise Conflict(
            f"the meta {key[2]} of {shorten(call.topic)} is tracked by {owner}, "
            f"whose {kind} lifetime has not ended",
            field="id",
        )

    def _free_key(self, topic: str) -> Key:
        """Return the key for a meta without an id: by its first ref, unless a client chose that."""
        incarnation, number = self._entries.next_ref
        while True:
            key = _key_of(topic, (incarnation, number))
            if self._entries.get(key) is None and untracked(key) not in self._entries.tombstones:
                return key
            number = int.from_bytes(os.urandom(6)) + 1  # a client could take any predictable one

    def _add(self, call: TrackCall, key: Key, ownership: Ownership) -> tuple[Row, bool]:
        self._entries.check_room("topic", ownership.owner)
        at_ms = self._entries.wall_ms()
        stamp = self._entries.stamp(call, at_ms)
        if stamp.again and untracked(key) in self._entries.tombstones:
            raise NoInstance(
                f"ref: the meta of {shorten(call.key)} in {shorten(call.topic)} was untracked",
                field="ref",
            )
        self._refs.add(call.topic, stamp.ref, key[2])
        return self._entries.add(key, _pack(call, ownership, stamp), ownership, at_ms), stamp.again

    def _change(self, call: TrackCall, before: Entry, ownership: Ownership) -> Row:
        """Repeat the registration of the same owner: nothing happens if nothing differs."""
        held = MetaBody.unpack(body_of(before))
        if call.key != held.key:
            raise InvalidRequest(f"key: this meta belongs to the key {held.key!r}", field="key")
        if (
            call.ref
            and call.updated_ms
            and (call.updated_ms, call.ref) < (held.updated_ms, held.ref)
        ):
            call = call._replace(meta=held.meta)  # the client has missed a change
        stamp = Stamp(held.ref, held.tracked_ms, held.updated_ms)
        alike = _pack(call, ownership, stamp) == before.body
        if alike and (ownership.process is None or ownership.owner == before.owner):
            return self._entries.hold(before, ownership)
        at_ms = self._entries.wall_ms()
        changed = Stamp(self._entries.next_ref, held.tracked_ms, max(at_ms, held.updated_ms))
        body = _pack(call, ownership, changed)
        self._refs.add(call.topic, changed.ref, before.id)
        return self._entries.overwrite(before, body, ownership, CauseWord.UPDATED, at_ms)

    def retrack(self, call: RetrackCall, asker: ClientCredentials) -> Row:
        """Replace a meta, which gives it a new ref, and renew its lease."""
        entry = self._own(call.topic, call.id, asker)
        if call.meta is None:
            self._entries.renew(entry, f"the meta {call.id.said}")
            return self._entries.row(entry)
        if self._entries.kind(entry) == "lease":
            self._entries.renew(entry, f"the meta {call.id.said}")
        held = MetaBody.unpack(body_of(entry))
        if held.meta == call.meta:
            return self._entries.row(entry)
        at_ms = self._entries.wall_ms()
        changed = held._replace(
            meta=call.meta, ref=self._entries.next_ref, updated_ms=max(at_ms, held.updated_ms)
        )
        self._refs.add(call.topic, changed.ref, entry.id)
        return self._entries.change(entry, changed.pack(), asker, at_ms)

    def untrack(self, call: UntrackCall, asker: ClientCredentials) -> Row:
        """Remove a meta; return it as it was."""
        entry = self._own(call.topic, call.id, asker)
        # A handle names its meta by the id, without a node. Its client knows of the end.
        by_handle = call.id.node is None and unpack_owner(entry.owner).pid == asker.pid
        if not by_handle and call.cause is None:
            self._entries.tombstones.add(untracked(entry.key))
        return self._entries.end(entry, asker, call.cause)

    def _own(self, topic: str, named: MetaName, asker: ClientCredentials) -> Entry:
        """Return the meta of this node with this name, if the client may change it."""
        if named.node not in (None, self._entries.node):
            raise Refused(
                f"{named.said} is a meta of node {named.node}, and can only be changed there: run "
                "this on that node",
                kind="other-node",
                field="id",
            )
        entry = self._entries.get(_key_of(topic, named.ref))
        if named.node is not None and (entry is None or ref_of(entry) != named.ref):
            entry = self._refs.find(topic, named.ref)
        if entry is None:
            raise NoInstance(f"{shorten(topic)}: there is no meta {named.said} here", field="id")
        self._entries.check_may_change(asker, entry, f"the meta {named.said}")
        return entry


def _key_of(topic: str, name: tuple[int, int]) -> Key:
    return Kind.PRESENCE, topic, meta_id(name)


def _pack(call: TrackCall, ownership: Ownership, stamp: Stamp) -> bytes:
    return MetaBody(
        call.key, call.meta, ownership.lifetime, stamp.registered_ms, stamp.updated_ms, stamp.ref
    ).pack()
