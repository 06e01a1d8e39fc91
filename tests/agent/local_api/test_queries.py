"""Lists and watches with a filter: what they show, and what is refused."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from discoagent.agent.local_api import queries
from discoagent.agent.local_api.operations import parse_call
from discoagent.agent.local_api.queries import Name, Scope, meant
from discoagent.api.rules import Target
from discoagent.core import index
from discoagent.core.effects import EntryEvent, EventKind, NodeState
from discoagent.core.entry import Cause, Entry, Kind
from discoagent.errors import InvalidRequest, NoInstance
from discoagent.model import filters
from discoagent.model.filters import LENGTH_MAX
from discoagent.model.instance import Body, Lifetime, Owner, pack_owner
from tests.agent.harness import Raw
from tests.agent.local_world import World, in_world, turn
from tests.core.vocabulary import calls_of
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough


def test_a_list_is_of_what_the_filter_wants(asker: Raw) -> None:
    """Together with all other conditions; overlays and rows are as without it."""
    asker.register("web", port=80, tags=["v2"], meta={"zone": "a"}, lifetime=["static"])
    asker.register("web", port=81, tags=["v1"], lifetime=["static"])
    asker.register("db", port=82, tags=["v2"], lifetime=["static"])

    def ports(expression: str, *services: str, **arguments: object) -> list[int | None]:
        return [it.port for it in asker.list(*services, filter=expression, **arguments)]

    assert ports('meta.zone != "a"') == [82, 81]
    assert ports('meta.zone != "a"', "web") == [81]
    assert ports("port >= 81", tags=["v2"]) == [82]
    assert ports('state == "passing" and owner.pid > 0', usable=True) == [82, 80, 81]
    assert ports("port > 99") == []


@pytest.mark.parametrize(("operation", "needed"), [("list", {}), ("at", {"ms": 1})])
def test_nil_does_not_restrict_a_list(operation, needed):
    with_nil = parse_call(operation, {**needed, "services": None, "tags": None})

    assert with_nil == parse_call(operation, needed)


def test_an_error_names_few_of_many_instances(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its cost does not grow with them: any user may have 250,000, and use the name alone."""
    monkeypatch.setattr(queries, "FOUND_MAX", 20)

    async def story(world: World) -> None:
        def ambiguous() -> None:
            with pytest.raises(NoInstance, match="web has at least 20 instances, name one: web/i"):
                world.queries.resolve(Target(None, "web", None))

        costs = []
        for count in (30, 300):
            for number in range(count):
                world.ask("register", service="web", id=f"i{number}", lifetime=["static"])
            costs.append(calls_of(ambiguous))
        assert costs[1] < 1.3 * costs[0]

    in_world(story)


@pytest.mark.parametrize("what", ["services", "topics"])
def test_many_names_are_counted_a_part_at_a_time(
    monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    """Other requests get a turn in between, also while the answer is put together."""
    monkeypatch.setattr(queries, "COUNTED_TOGETHER", 10)
    monkeypatch.setattr(index, "PART_ENTRIES", 10)

    def longest(steps: Iterator[Any]) -> int:
        """Return the function calls of the longest step."""
        costs: list[int] = []
        parts: list[Any] = [[]]
        while parts[-1] is not None:
            costs.append(calls_of(lambda: parts.append(next(steps, None))))
        assert [row[0] for row in parts[-2]] == sorted(row[0] for row in parts[-2])
        return max(costs)

    async def story(world: World) -> None:
        costs = []
        for count in (50, 500):
            for number in range(count):
                name, lifetime = f"n{number}", ["static"]
                world.ask("register", service=name, id="i", lifetime=lifetime)
                world.ask("track", topic=name, key="k", lifetime=lifetime)
            costs.append(longest(getattr(world.queries, what)()))
        assert costs[1] < 1.3 * costs[0]

    in_world(story)


A: Name = ("a", (Kind.SERVICE, "web", "80"))
B: Name = ("b", (Kind.SERVICE, "web", "80"))
C: Name = ("b", (Kind.SERVICE, "web", "81"))


@pytest.mark.parametrize(
    ("by_id", "members", "read", "change"),
    [
        ([], [], None, None),
        ([A], [], A, A),
        ([A, B], [], A, A),
        ([B], [], B, B),
        ([B], [A], B, A),
        ([], [A, B, C], A, A),
        ([], [B], B, B),
        ([], [B, C], NoInstance, InvalidRequest),
        ([B, C], [], InvalidRequest, InvalidRequest),
    ],
)
def test_the_instance_that_an_id_means(
    by_id: list[Name], members: list[Name], read: object, change: object
) -> None:
    """The results are for a command of node `a` that reads, and for one that changes."""
    for to_change, expected in ((False, read), (True, change)):
        find = partial(meant, Target(None, "x", None), by_id, members, "a", to_change=to_change)
        if isinstance(expected, type):
            with pytest.raises(expected, match=r"one(:| of) web/80@b, web/81@b"):
                find()
        else:
            assert find() == expected


@pytest.mark.parametrize(
    ("expression", "message"),
    [
        ("port >", "column 7"),
        ("", "column 1"),
        (" " * (LENGTH_MAX + 1), "at most 4096 characters"),
        (7, "must be a text"),
        (b"port > 1", "must be a text"),
    ],
)
def test_a_wrong_filter_is_refused_by_name(asker: Raw, expression: object, message: str) -> None:
    """By the agent too, whatever its client let pass."""
    for operation in ("list", "watch"):
        error = asker.refusal(operation, filter=expression)

        assert (error.code, error.field) == (InvalidRequest.code, "filter")
        assert message in error.message


def test_a_long_list_is_filtered_in_parts(asker: Raw) -> None:
    """In order and complete; other requests are answered in between, even where no instance
    matches.
    """
    total = 1_010
    for number in range(total):
        asker.send("register", service="bulk", id=f"b{number:05}", port=1 + number)
    assert all(asker.receive()[1] == 0 for _ in range(total))

    def answered_in_between() -> bool:
        """Ask for both; the list is over sooner if the second question is late."""
        listed = asker.send("list", services=["bulk"], filter="port == null")
        pinged = asker.send("ping")
        answers = [asker.receive(), asker.receive()]
        assert [listed, 0, {"partial": False}] in answers
        return bool(answers[0][:2] == [pinged, 0])

    found = asker.list("bulk", filter=f"port in [1, {501}, {total}]")
    assert [it.port for it in found] == [1, 501, total]
    wait_until(answered_in_between)


def test_a_watch_sees_what_comes_and_ceases_to_fit(asker: Raw) -> None:
    """As added and removed, with the cause of the change; what it does not want it never sees."""
    asker.register("web", port=80, meta={"zone": "a"}, lifetime=["static"])
    asker.register("web", port=81, lifetime=["static"])
    events = asker.watch("web", filter='meta.zone == "a" and port < 100')
    assert [it.instance and it.instance.id for it in events.present()] == ["web-80"]

    asker.ask("update", id="web-81", set={"zone": "a"})
    asker.ask("update", id="web-81", set={"zone": "a", "x": "y"})
    asker.ask("update", id="web-80", set={"zone": "b"})
    asker.ask("update", id="web-80", set={"zone": "c"})
    asker.ask("update", id="web-80", set={"zone": "a"})
    asker.register("web", port=100, meta={"zone": "a"}, lifetime=["static"])
    asker.ask("deregister", id="web-100")
    asker.ask("deregister", id="web-81")

    story = [next(events) for _ in range(5)]
    ids = [((it.instance or it.before).id, it.kind, it.cause) for it in story]  # type: ignore[union-attr]
    assert ids == [
        ("web-81", "added", "updated"),
        ("web-81", "updated", "updated"),
        ("web-80", "removed", "updated"),
        ("web-80", "added", "updated"),
        ("web-81", "removed", "deregistered"),
    ]
    came, _, went, _, _ = story
    assert (came.before, went.instance) == (None, None)
    assert came.instance is not None
    assert dict(came.instance.meta) == {"zone": "a"}
    assert went.before is not None
    assert went.before.meta["zone"] == "a"
    assert went.actor is not None


def test_a_token_and_a_filter(asker: Raw) -> None:
    """The missed events are those that the watch would have had."""
    asker.register("web", port=80, meta={"zone": "a"}, lifetime=["static"])
    number = asker.send("watch", filter='meta.zone == "a"')
    _, _, rows = asker.answer_to(number)
    token = rows[-1][6]
    asker.ask("cancel", watch=number)
    asker.ask("update", id="web-80", set={"zone": "b"})
    asker.register("db", lifetime=["static"])
    asker.ask("update", id="db", set={"zone": "a"})

    missed = asker.watch(filter='meta.zone == "a"', token=token).present()
    assert [(it.kind, (it.instance or it.before).id) for it in missed] == [  # type: ignore[union-attr]
        *(("removed", "web-80"), ("added", "db")),
    ]


def test_a_long_list_is_made_a_part_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """And shows one moment: what changes meanwhile is not in it."""
    monkeypatch.setattr(index, "PART_ENTRIES", 2)

    async def story(world: World) -> None:
        for number in range(5):
            world.ask("register", service="web", id=f"w{number}", lifetime=["static"])
        rows = world.queries.spread(parse_call("list", {}))
        found = [next(rows)]
        world.ask("deregister", id="w4")
        found += rows

        assert [row[1] for part in found for row in part] == ["w0", "w1", "w2", "w3", "w4"]
        assert found.count([]) >= 3

    in_world(story)


def test_a_long_present_is_sifted_a_part_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """And is whole; what happens meanwhile follows."""
    monkeypatch.setattr(queries, "SIFTING_SECONDS", 0.0)

    async def story(world: World) -> None:
        for number in range(9):
            world.ask("register", service="web", port=1 + number, lifetime=["static"])
        scope = Scope(wanted=filters.parse("port in [1, 9, 10]"))
        world.watches.begin(world.watches.open(b"w", 1, scope))
        await turn()
        assert [it.kind for it in world.told()] == ["added"]
        world.ask("register", service="web", port=10, lifetime=["static"])
        for _ in range(12):
            await turn()
        found = [(it.kind, it.instance and it.instance.port) for it in world.told()]
        assert found == [("added", 1), ("added", 9), ("synced", None), ("added", 10)]

    in_world(story)


OWNER = pack_owner(Owner(0), None, ("o",))
BODIES = st.builds(
    lambda port: Body("h", port, (), {}, "passing", Lifetime("static"), 1, 1, (1, 1)).pack(),
    st.integers(1, 4),
) | st.just(b"of another version")


@given(
    st.lists(st.tuples(st.sampled_from("xy"), st.none() | BODIES), max_size=12),
    st.sampled_from(["port == 1", "port > 2", 'id == "x"', "port == null", "not port == 1"]),
)
def test_replayed_events_give_the_filtered_list(
    steps: list[tuple[str, bytes | None]], text: str
) -> None:
    """Each event follows from those before it, and together they give the list."""
    scope = Scope(wanted=filters.parse(text))
    there: dict[str, Entry] = {}
    seen: dict[str, Entry] = {}
    for key, body in steps:
        before = there.pop(key, None)
        entry = None if body is None else Entry(Kind.SERVICE, "web", key, OWNER, body)
        if entry is not None:
            there[key] = entry
        if entry == before:
            continue
        kind = EventKind.REMOVED if entry is None else EventKind.UPDATED
        kind = EventKind.ADDED if before is None else kind
        told = scope.view(EntryEvent(kind, "a", entry, before, Cause("updated", b"", 1), 7))
        if told is not None:
            assert told.before == seen.pop(key, None)
            assert (told.kind is EventKind.ADDED) == (told.before is None)
            assert (told.kind is EventKind.REMOVED) == (told.entry is None)
            assert (told.node, told.cause, told.clock) == ("a", Cause("updated", b"", 1), 7)
            if told.entry is not None:
                seen[key] = told.entry

    assert seen == {key: it for key, it in there.items() if scope.shows("a", it)}


def test_the_version_of_the_members_rises_with_a_state_but_not_with_a_time(monkeypatch):
    """With real agents another field usually changes too, which would hide an ignored state."""

    async def story(world):
        (view,) = world.driver.members()

        def version_with(**changes):
            monkeypatch.setattr(world.driver, "members", lambda: [replace(view, **changes)])
            world.queries.counts()
            return world.queries.members_version

        first = version_with()
        assert version_with(heard=5.0) == first
        assert first < version_with(state=NodeState.SUSPECT) < version_with(state=NodeState.ALIVE)

    in_world(story)
