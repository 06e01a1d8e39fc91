"""Tracking, changing and ending metas: each its own, with the owners and lifetimes of instances."""

from typing import Any

import pytest

from discoagent.agent.registry import meta_refs, quotas
from discoagent.agent.registry.entries import Entries
from discoagent.api import rules
from discoagent.core.entry import Entry
from discoagent.errors import Conflict, InvalidRequest, NoInstance, Refused
from discoagent.model.presence import MetaBody, Tracked, by_key
from tests.agent.local_world import (
    ME,
    ROOT,
    STRANGER,
    World,
    a_process,
    end,
    in_world,
    refusal,
)

FOREVER = {"lifetime": ["static"]}


def metas(world: World, topic: str = "room") -> dict[str, list[Any]]:
    """Return what the agent shows of a topic."""
    return by_key(Tracked.from_row(row) for rows in world.queries.metas(topic) for row in rows)


def body(entry: Entry | None) -> MetaBody:
    """Return the body of an entry."""
    assert entry is not None
    assert isinstance(entry.body, bytes)
    return MetaBody.unpack(entry.body)


def test_each_is_a_meta_of_its_own() -> None:
    """A key has as many as were tracked, also by one process, in the order of their refs."""

    async def story(world: World) -> None:
        tv = world.ask("track", topic="room", key="alice", meta={"device": "tv"})
        for _ in range(10):
            world.ask("track", topic="room", key="bob")
        web = world.ask("track", topic="room", key="alice", meta={"device": "web", "n": [1, None]})

        assert tv.shown == {"ref": tv.ref, "device": "tv"}
        assert (tv.topic, tv.key, tv.node, tv.owner.pid) == ("room", "alice", "a", ME.pid)
        assert tv.tracked_at == tv.updated_at
        assert metas(world)["alice"] == [tv.shown, web.shown]
        assert [len(found) for found in metas(world).values()] == [2, 10]
        assert sorted((tv.ref, web.ref)) == [tv.ref, web.ref]
        assert world.story() == [("added", "registered")] * 12
        assert list(world.queries.topics())[-1] == [("room", 2, 12)]

    in_world(story)


def test_an_update_changes_one_meta_and_its_ref() -> None:
    """The meta as a whole; the same again is no change."""

    async def story(world: World) -> None:
        tv = world.ask("track", topic="room", key="alice", meta={"device": "tv"})
        web = world.ask("track", topic="room", key="alice", meta={"device": "web"})
        phone = world.ask("retrack", topic="room", id=tv.ref, meta={"is": "phone"})

        assert (phone.meta, phone.tracked_at) == ({"is": "phone"}, tv.tracked_at)
        assert phone.ref not in (tv.ref, web.ref)
        assert phone.updated_at > tv.updated_at
        assert metas(world) == {"alice": [web.shown, phone.shown]}
        assert world.story()[2:] == [("updated", "updated")]
        assert body(world.events[2].before).meta == {"device": "tv"}

        assert world.ask("retrack", topic="room", id=phone.ref, meta={"is": "phone"}) == phone
        assert len(world.events) == 3

    in_world(story)


def test_named_by_id_and_by_the_present_ref() -> None:
    """The id stays, the ref changes; those of before, of other topics and nodes name nothing."""

    async def story(world: World) -> None:
        row, _ = world.tracked.track(_call("room", "alice"), ME)
        first = Tracked.from_row(row)
        assert first.ref == f"a.{row[1]}"
        again = world.ask("retrack", topic="room", id=row[1], meta={"n": 1})
        last = world.ask("retrack", topic="room", id=again.ref, meta={"n": 2})

        for name in (first.ref, again.ref):
            error = refusal(world, "untrack", topic="room", id=name)
            assert isinstance(error, NoInstance)
        assert isinstance(refusal(world, "untrack", topic="hall", id=row[1]), NoInstance)
        elsewhere = refusal(world, "untrack", topic="room", id=f"b.{row[1]}")
        assert (type(elsewhere), elsewhere.kind) == (Refused, "other-node")
        assert "node b" in elsewhere.message

        assert world.ask("untrack", topic="room", id=last.ref) == last
        assert world.story()[-1] == ("removed", "deregistered")
        assert metas(world) == {}

    in_world(story)


def _call(topic: str, key: str, **more: Any) -> Any:
    from discoagent.agent.local_api.operations import parse_call

    return parse_call("track", {"topic": topic, "key": key, **more})


def test_a_meta_ends_with_its_process() -> None:
    """The removal has the true cause, and the metas of other processes stay."""

    async def story(world: World) -> None:
        with a_process() as process:
            mine = world.ask("track", topic="room", key="alice")
            its = world.ask("track", topic="room", key="alice", lifetime=["process", process.pid])
            assert its.owner.pid == process.pid
            end(process)
            removed = await world.event(3)

        assert (removed.kind, removed.cause.word) == ("removed", "exit:SIGKILL")
        assert metas(world) == {"alice": [mine.shown]}

    in_world(story)


def test_a_lease_is_renewed_by_saying_something_of_it() -> None:
    """With a meta or without one; without one it takes a lease."""

    async def story(world: World) -> None:
        lease = ["lease", 60_000]
        held = world.ask("track", topic="room", key="alice", lifetime=lease)
        [key] = [entry.key for entry in world.replica.own if entry.shown]
        granted = world.lifetimes.leases.get(key)
        assert granted is not None
        said: list[dict[str, Any]] = [{}, {"meta": {}}, {"meta": {"n": 1}}]
        for meta in said:
            granted.deadline = 0.0
            held = world.ask("retrack", topic="room", id=held.ref, **meta)
            assert granted.deadline > 0.0
        assert world.story() == [("added", "registered"), ("updated", "updated")]

        lasting = world.ask("track", topic="room", key="bob", **FOREVER)
        error = refusal(world, "retrack", topic="room", id=lasting.ref)
        assert (type(error), error.field) == (InvalidRequest, "id")
        assert "only leases" in error.message

    in_world(story)


def test_a_lease_that_is_not_renewed_ends() -> None:
    """With its cause."""

    async def story(world: World) -> None:
        world.ask("track", topic="room", key="alice", lifetime=["lease", 100])
        removed = await world.event(2)
        assert (removed.kind, removed.cause.word) == ("removed", "lease-expired")
        assert list(world.queries.topics())[-1] == []

    in_world(story)


def test_tracked_again_after_a_restart() -> None:
    """Under its id, with its ref and times: nothing differs from before."""

    async def before(world: World) -> tuple[Any, Tracked, int]:
        row, adopted = world.tracked.track(_call("room", "alice", meta={"n": 1}), ME)
        assert not adopted
        first = Tracked.from_row(row)
        last = world.ask("retrack", topic="room", id=first.ref, meta={"n": 2})
        ((there,),) = filter(None, world.queries.metas("room"))
        return row, last, MetaBody.unpack(there[5]).updated_ms

    row, last, updated = in_world(before, incarnation=5_000)
    held = MetaBody.unpack(row[5])

    async def after(world: World) -> None:
        again = _call(
            "room",
            "alice",
            meta=last.meta,
            id=row[1],
            ref=last.ref,
            registered_ms=held.tracked_ms,
            updated_ms=updated,
        )
        said, adopted = world.tracked.track(again, ME)
        assert adopted
        assert (said[1], Tracked.from_row(said)) == (row[1], last)
        assert world.tracked.track(again, ME) == (said, True)
        assert world.story() == [("added", "registered")]

        # Ended and tracked again: this is a new one.
        world.ask("untrack", topic="room", id=row[1])
        other, adopted = world.tracked.track(again._replace(ref=(6_000, 2)), ME)
        assert not adopted
        assert other[1] == row[1]
        assert Tracked.from_row(other).ref == f"a.6000.{4:012d}"

    in_world(after, incarnation=6_000)


def test_tracked_again_with_changes_is_an_update() -> None:
    """With another meta or lifetime it gets another ref; the key is what it was."""

    async def story(world: World) -> None:
        row, _ = world.tracked.track(_call("room", "alice"), ME)
        first = Tracked.from_row(row)
        second = world.ask("track", topic="room", key="alice", id=row[1], meta={"n": 1})
        assert second.ref > first.ref
        assert world.story()[1:] == [("updated", "updated")]
        error = refusal(world, "track", topic="room", key="bob", id=row[1])
        assert (type(error), error.field) == (InvalidRequest, "key")
        assert "'alice'" in error.message

    in_world(story)


def test_an_id_belongs_to_its_owner() -> None:
    """A running owner has it: a conflict that names that owner. An ended owner has released it."""

    async def story(world: World) -> None:
        with a_process() as process:
            its = {"lifetime": ["process", process.pid]}
            row, _ = world.tracked.track(_call("room", "alice", **its), ME)
            error = refusal(world, "track", topic="room", key="alice", id=row[1])
            assert isinstance(error, Conflict)
            assert f"pid {process.pid}" in error.message
            assert "whose process lifetime has not ended" in error.message

            end(process)
            world.ask("track", topic="room", key="alice", id=row[1])
        assert world.story() == [
            ("added", "registered"),
            ("removed", "exit:SIGKILL"),
            ("added", "registered"),
        ]

    in_world(story)


def test_a_chosen_id_may_begin_with_the_incarnation():
    """An incarnation's number is a time up to a second ahead, which a client's clock can hit."""

    async def story(world):
        world.ask("track", topic="room", key="alice", id="5000.432052332807")
        assert [it.id for it in world.replica.own if it.shown] == ["5000.432052332807"]

    in_world(story)


@pytest.mark.parametrize("is_untracked", [False, True])
def test_a_chosen_id_does_not_affect_the_meta_that_would_have_got_it(is_untracked):
    """Nor does its tombstone, which would refuse that meta's restoration."""

    async def story(world):
        taken = f"5000.{4 if is_untracked else 3:012d}"
        first = world.ask("track", topic="room", key="eve", id=taken)
        if is_untracked:
            world.ask("untrack", topic="room", id=first.ref)

        row, existed = world.tracked.track(_call("room", "alice"), ME)

        assert Tracked.from_row(row).ref.endswith(taken)
        assert (row[1] != taken, existed) == (True, False)
        for name in (Tracked.from_row(row).ref, row[1]):
            assert world.ask("retrack", topic="room", id=name, meta={"by": name}).key == "alice"
        assert sorted(metas(world)) == (["alice"] if is_untracked else ["alice", "eve"])

    in_world(story)


def test_permissions() -> None:
    """Only the owner's user, root and the agent's own user change and end a meta."""

    async def story(world: World) -> None:
        held = world.ask("track", topic="room", key="alice", **FOREVER)
        for operation in ("retrack", "untrack"):
            more: dict[str, Any] = {"meta": {}} if operation == "retrack" else {}
            error = refusal(world, operation, STRANGER, topic="room", id=held.ref, **more)
            assert (type(error), error.kind) == (Refused, "permission")
            assert held.ref in error.message
        world.ask("untrack", ROOT, topic="room", id=held.ref)

        its = world.ask("track", STRANGER, topic="room", key="bob", **FOREVER)
        assert its.owner.uid == STRANGER.uid
        assert world.ask("untrack", STRANGER, topic="room", id=its.ref) == its

    in_world(story)


def test_the_wrapper_reports_the_exit_status() -> None:
    """No other process may."""

    async def story(world: World) -> None:
        with a_process() as process:
            wrapped = {"lifetime": ["process", process.pid], "wrapper": ME.pid}
            its = world.ask("track", topic="room", key="alice", **wrapped)
            error = refusal(world, "untrack", ROOT, topic="room", id=its.ref, cause="exit:3")
            assert (type(error), error.field) == (Refused, "cause")
            world.ask("untrack", topic="room", id=its.ref, cause="exit:3")
        assert world.story()[-1] == ("removed", "exit:3")

    in_world(story)


def test_services_and_topics_do_not_meet() -> None:
    """Of one name, they are two things; neither is in the other's lists."""

    async def story(world: World) -> None:
        world.ask("register", service="room", id="alice")
        held = world.ask("track", topic="room", key="alice")
        assert len(list(world.queries.services())[-1]) == 1
        assert list(world.queries.topics())[-1] == [("room", 1, 1)]
        number = held.ref.removeprefix("a.")
        for name in (number, f"room/{number}", held.ref):
            assert isinstance(refusal(world, "deregister", id=name), NoInstance)

    in_world(story)


def test_a_node_holds_so_many(monkeypatch: Any) -> None:
    """One more is refused, by name."""
    monkeypatch.setattr(quotas, "ENTRIES_PER_NODE_MAX", 3)

    async def story(world: World) -> None:
        for key in ("a", "b", "c"):
            world.ask("track", topic="room", key=key)
        error = refusal(world, "track", topic="room", key="d")
        assert (type(error), error.field) == (quotas.OverQuota, "topic")
        assert "the maximum is 3" in error.message

    in_world(story)


def test_a_user_has_so_many(monkeypatch: Any) -> None:
    """Another user is not affected, and an entry that ended no longer counts."""
    monkeypatch.setattr(quotas, "ENTRIES_PER_USER_MAX", 2)

    async def story(world: World) -> None:
        world.ask("track", topic="room", key="a", lifetime=["static"])
        first = world.ask("track", topic="room", key="b", lifetime=["static"])
        error = refusal(world, "track", topic="room", key="c", lifetime=["static"])
        assert f"uid {ME.uid} has 2 entries on this node" in error.message
        world.ask("track", STRANGER, topic="room", key="d", lifetime=["static"])
        world.ask("untrack", topic="room", id=first.id)
        world.ask("track", topic="room", key="c", lifetime=["static"])

    in_world(story)


def test_the_largest_meta_fits_into_an_entry() -> None:
    """Small floats take the most: nine bytes packed for the four of their JSON."""

    async def story(world: World) -> None:
        meta = {"n": [0.5] * 1_022}
        said = world.ask("track", topic="t" * 128, key="k" * 128, meta=meta, **FOREVER)
        assert said.meta == meta
        (entry,) = [it for it in world.replica.own if it.shown]
        assert isinstance(entry.body, bytes)
        rules.entry_size(entry.name, entry.id, entry.body)

    in_world(story)


def test_a_large_topic_is_seldom_scanned_for_a_ref(monkeypatch):
    scans, group = [], Entries.group
    monkeypatch.setattr(Entries, "group", lambda *it: scans.append(it) or group(*it))
    size = meta_refs.SCANNED_METAS_MAX + 1

    async def story(world):
        def track(number):
            return world.ask("track", topic="room", key=str(number), id=f"1.{number + 1}")

        held = [track(it) for it in range(size)]
        for number in range(size, 4 * size):
            oldest = held.pop(0)
            changed = world.ask("retrack", topic="room", id=oldest.ref, meta={"n": number})
            assert world.ask("untrack", topic="room", id=changed.ref).id == oldest.id
            held.append(track(number))

        assert len(scans) < 10
        assert len(world.tracked._refs._ids) <= 2 * size
        changed = world.ask("retrack", topic="room", id=held[0].ref, meta={"n": 0})
        for outdated in (held[0].ref, oldest.ref):
            assert isinstance(refusal(world, "untrack", topic="room", id=outdated), NoInstance)
        assert metas(world)[changed.key] == [changed.shown]

    in_world(story)
