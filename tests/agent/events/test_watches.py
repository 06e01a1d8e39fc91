"""Watches: present instances, `synced`, then changes; credit, overflow, and closed connections."""

import pytest

from discoagent.agent.events import watches as module
from discoagent.agent.local_api import queries
from discoagent.agent.local_api.queries import Scope
from discoagent.api import protocol
from discoagent.core.entry import Kind
from discoagent.errors import InvalidRequest
from discoagent.model import filters
from discoagent.model.instance import Event
from tests.agent.local_world import World, in_world, turn
from tests.core.vocabulary import calls_of

SERVICE = {"lifetime": ["static"]}


def replayed(events: list[Event]) -> set[str]:
    """Return the names a watcher holds after these events, each of which must make sense."""
    held: set[str] = set()
    for event in events:
        if event.kind == "reset":
            held = set()
        if event.instance is not None:
            assert (event.instance.name in held) == (event.kind == "updated")
            held.add(event.instance.name)
        elif event.before is not None:
            held.remove(event.before.name)
    return held


def shown(world: World) -> set[str]:
    """Return the names of what the agent shows."""
    return {f"{entry.name}/{entry.id}@a" for entry in world.replica.own if entry.shown}


def begin(world: World, name: bytes = b"w", number: int = 1, *services: str) -> None:
    """Open a watch and let it begin."""
    world.watches.begin(world.watches.open(name, number, Scope(frozenset(services))))


def kinds(world: World, name: bytes = b"w") -> list[str]:
    """Return the kinds of all events sent to that connection."""
    return [event.kind for event in world.told(name)]


def test_the_present_then_changes() -> None:
    """Every event is sent at the end of the turn in which it happened."""

    async def story(world: World) -> None:
        world.ask("register", service="web", id="a", **SERVICE)
        begin(world)
        await turn()
        assert kinds(world) == ["added", "synced"]

        world.ask("update", id="a", tag=["x"])
        world.ask("deregister", id="a")
        await turn()
        added, _, updated, removed = world.told()
        assert (updated.kind, updated.cause) == ("updated", "updated")
        assert updated.before == added.instance
        assert (removed.kind, removed.cause) == ("removed", "deregistered")
        assert removed.before == updated.instance
        assert removed.actor is not None

    in_world(story)


def test_a_change_in_the_turn_of_the_beginning() -> None:
    """The instance is among the present ones, and comes only once."""

    async def story(world: World) -> None:
        begin(world)
        world.ask("register", service="web", id="a", **SERVICE)
        await turn()
        assert kinds(world) == ["added", "synced"]

    in_world(story)


def test_filter() -> None:
    """Only the services that were named; each watch its own."""

    async def story(world: World) -> None:
        begin(world, b"w", 1, "web", "db")
        begin(world, b"v", 1, "web")
        begin(world, b"u", 1)
        await turn()
        for service in ("web", "db", "mq"):
            world.ask("register", service=service, **SERVICE)
        await turn()
        assert kinds(world, b"w") == ["synced", "added", "added"]
        assert kinds(world, b"v") == ["synced", "added"]
        assert kinds(world, b"u") == ["synced", "added", "added", "added"]

    in_world(story)


def test_numbers_and_cancel() -> None:
    """One connection may have many watches; a number twice is refused; cancel ends one."""

    async def story(world: World) -> None:
        begin(world, b"w", 1)
        begin(world, b"w", 2)
        with pytest.raises(InvalidRequest):
            world.watches.open(b"w", 2, Scope())
        await turn()
        world.watches.cancel(b"w", 1)
        world.watches.cancel(b"w", 1)
        world.watches.more(b"w", 1, 5)
        assert world.sent[-1] == (b"w", [1, 0, {}])
        world.ask("register", service="web", **SERVICE)
        await turn()
        assert [answer[0] for _, answer in world.sent] == [1, 2, 1, 2]
        assert len(world.watches) == 1

    in_world(story)


def test_cancelled_before_it_began() -> None:
    """No event follows."""

    async def story(world: World) -> None:
        watch = world.watches.open(b"w", 1, Scope())
        world.watches.cancel(b"w", 1)
        world.watches.begin(watch)
        await turn()
        assert world.told() == []

    in_world(story)


def test_room() -> None:
    """A watch is sent as many batches as it has room for, and goes on when it gets more."""

    async def story(world: World) -> None:
        begin(world)
        await turn()
        for number in range(20):
            world.ask("register", service="web", id=f"w{number}", **SERVICE)
            await turn()
        assert len(world.sent) == protocol.WATCH_CREDIT
        world.watches.more(b"w", 1, 1)
        await turn()
        assert len(world.sent) == protocol.WATCH_CREDIT + 1
        assert replayed(world.told()) == shown(world)

    in_world(story)


def test_batches_are_bounded() -> None:
    """By their number of events."""

    async def story(world: World) -> None:
        for number in range(2 * protocol.WATCH_BATCH_EVENTS + 1):
            world.ask("register", service="web", id=f"w{number}", **SERVICE)
        begin(world)
        await turn()
        sizes = [len(body) for _, (_, _, body) in world.sent]
        assert sizes == [500, 500, 2]

    in_world(story)


def test_a_slow_watcher_gets_a_reset(monkeypatch: pytest.MonkeyPatch) -> None:
    """Above the limit come a reset and all instances; replayed, they equal the visible ones. An
    equal watch that is read gets every change.
    """
    monkeypatch.setattr(protocol, "WATCH_PENDING_MAX", 50)

    async def story(world: World) -> None:
        begin(world)
        begin(world, b"fast")
        await turn()
        for number in range(100):
            world.ask("register", service="web", id=f"w{number}", **SERVICE)
            if number % 3 == 0:
                world.ask("deregister", id=f"w{number}")
            world.watches.more(b"fast", 1, 1)
            await turn()
        watch, _ = world.watches._watches.values()
        assert watch.behind
        assert not watch.feed.reading

        world.watches.more(b"w", 1, 10)
        world.ask("register", service="web", id="w100", **SERVICE)
        await turn()
        world.ask("deregister", id="w100")
        await turn()
        assert kinds(world).count("reset") == 1
        assert kinds(world).count("synced") == 2
        assert replayed(world.told()) == shown(world)
        assert "reset" not in kinds(world, b"fast")
        assert replayed(world.told(b"fast")) == shown(world)

    in_world(story)


def test_old_events_are_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    """A sleeper falls behind once enough newer events were packed; a reader does not."""
    monkeypatch.setattr(module, "PACKED_BYTES_MAX", 10_000)

    async def story(world: World) -> None:
        begin(world)
        begin(world, b"v")
        await turn()
        sleeper, reader = world.watches._watches.values()
        for number in range(2 * protocol.WATCH_CREDIT):
            world.ask("register", service="web", id=f"w{number}", meta={"k": "v" * 900}, **SERVICE)
            world.watches.more(b"v", 1, 1)
            await turn()
        assert (sleeper.behind, reader.behind) == (True, False)
        assert not sleeper.feed.reading

    in_world(story)


def test_a_marked_watch_gets_a_mark_when_the_agent_has_caught_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After the present instances: at once if it has, else when it does; and again after each
    reset.
    """
    monkeypatch.setattr(protocol, "WATCH_PENDING_MAX", 10)

    async def story(world: World) -> None:
        marked = world.watches.open(b"early", 1, Scope(), marked=True)
        world.watches.begin(marked)
        begin(world, b"deaf")
        await turn()
        assert kinds(world, b"early") == ["synced"]

        world.watches.caught_up()
        world.watches.begin(world.watches.open(b"late", 1, Scope(), marked=True))
        await turn()
        assert kinds(world, b"early") == kinds(world, b"late") == ["synced", "caught-up"]

        marked.credit = 0
        for number in range(11):
            world.ask("register", service="web", id=str(number), **SERVICE)
        world.watches.more(b"early", 1, 1)
        await turn()
        assert kinds(world, b"early")[2:] == ["reset", *["added"] * 11, "synced", "caught-up"]
        assert "caught-up" not in kinds(world, b"deaf")

    in_world(story)


def test_the_watches_of_a_closed_connection_end() -> None:
    """All watches of a connection go with it."""

    async def story(world: World) -> None:
        begin(world, b"w", 1)
        begin(world, b"w", 2, "web")
        begin(world, b"v", 1)
        await turn()
        world.watches.drop(b"w")
        assert len(world.watches) == 1
        assert not world.watches._by_group.get((Kind.SERVICE, "web"))

    in_world(story)


@pytest.mark.parametrize("expression", ["", 'service == "web"'])
def test_equal_watches_share_the_work_for_an_event(expression: str) -> None:
    """A thousand clients watch a service of which hundreds of instances end together."""

    async def story(world: World) -> None:
        costs = []
        for clients in (5, 100):
            for number in range(clients):
                wanted = filters.parse(expression) if expression else None
                scope = Scope(frozenset({"web"}), wanted=wanted)
                world.watches.begin(world.watches.open(b"%d" % clients, number, scope))
            await turn()
            world.ask("register", service="web", id="first", **SERVICE)  # wakes the watches
            costs.append(calls_of(lambda: world.ask("deregister", id="first")))
            await turn()
        assert len(kinds(world, b"100")) == 3 * 100
        assert costs[1] < 1.3 * costs[0]

    in_world(story)


def test_a_filter_takes_its_user_s_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """A user may have a thousand long ones: they delay neither a registration nor the agent."""

    async def story(world: World) -> None:
        costs = []
        for length in (1, 200):
            for number in range(20):
                wanted = filters.parse(" or ".join([f"port == {number}"] * length))
                watch = world.watches.open(b"%d" % length, number, Scope(wanted=wanted))
                world.watches.begin(watch)
            await turn()
            costs.append(calls_of(lambda: world.ask("register", service="web", port=7, **SERVICE)))
            await turn()
            assert kinds(world, b"%d" % length) == [*["synced"] * 20, "added"]
            world.watches.drop(b"%d" % length)
            world.ask("deregister", id="web-7")
        assert costs[1] < 1.3 * costs[0]

        monkeypatch.setattr(queries, "SIFTING_SECONDS", 0.0)
        begun = world.watches.open(b"w", 1, Scope(wanted=filters.parse("port > 1")))
        world.watches.begin(begun)
        await turn()
        for port in range(1, 13):
            world.ask("register", service="web", port=port, **SERVICE)
        await turn()
        assert len(kinds(world)) < 8
        for _ in range(20):
            await turn()
        assert kinds(world) == ["synced", *["added"] * 11]

    in_world(story)


def test_watches_are_bounded_for_each_user(monkeypatch: pytest.MonkeyPatch) -> None:
    """One user has half of all at most; a watch that ended no longer counts."""
    monkeypatch.setattr(module, "WATCHES_MAX", 4)

    async def story(world: World) -> None:
        for number in (1, 2):
            world.watches.open(b"w", number, Scope(), uid=7)
        with pytest.raises(InvalidRequest, match="uid 7 has 2 watches, the maximum for one user"):
            world.watches.open(b"w", 3, Scope(), uid=7)
        world.watches.open(b"v", 1, Scope(), uid=8)
        world.watches.cancel(b"w", 1)
        world.watches.open(b"w", 3, Scope(), uid=7)

    in_world(story)


def test_watches_of_one_topic_have_a_quota_of_their_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "TOPIC_WATCHES_PER_USER_MAX", 2)
    monkeypatch.setattr(module, "WATCHES_PER_USER_MAX", 1)

    async def story(world: World) -> None:
        room = Scope(None, frozenset({"room"}))
        for number in (1, 2):
            world.watches.open(b"w", number, room)
        with pytest.raises(InvalidRequest, match="has 2 watches of one topic, the maximum"):
            world.watches.open(b"w", 3, room)
        world.watches.open(b"v", 1, Scope())
        world.watches.cancel(b"w", 1)
        with pytest.raises(InvalidRequest, match="has 1 watches, the maximum"):
            world.watches.open(b"w", 3, Scope(None, frozenset()))
        world.watches.open(b"w", 3, room)

    in_world(story)


def test_waiting_events_are_bounded_for_each_user(monkeypatch: pytest.MonkeyPatch) -> None:
    """Long queues are cut; a short one, and those of other users, lose nothing."""
    monkeypatch.setattr(module, "PENDING_PER_USER", 100)

    async def story(world: World) -> None:
        scopes = [Scope(frozenset({"web", f"s{number}"})) for number in range(10)]
        busy = [world.watches.open(b"w", number, it) for number, it in enumerate(scopes)]
        short = world.watches.open(b"v", 1, Scope(frozenset({"db"})))
        other = world.watches.open(b"u", 1, scopes[0], uid=7)
        for watch in (*busy, short, other):
            world.watches.begin(watch)
            await turn()
            watch.credit = 0
        world.ask("register", service="db", **SERVICE)
        for port in range(1, 41):
            world.ask("register", service="web", port=port, **SERVICE)
            await turn()
            assert sum(it.feed.pending for it in (*busy, short)) <= 100
        assert any(it.behind for it in busy)
        assert (short.feed.pending, other.feed.pending) == (1, 40)

    in_world(story)


def test_watched_names_are_bounded_for_each_user(monkeypatch: pytest.MonkeyPatch) -> None:
    """They take memory: a user has half of them at most, and equal watches count once."""
    monkeypatch.setattr(module, "NAMES_MAX", 8)

    async def story(world: World) -> None:
        few, more = (Scope(frozenset(names), frozenset({"room"})) for names in ("ab", "cd"))
        for number in (1, 2):
            world.watches.open(b"w", number, few, uid=7)
        for _ in range(2):
            with pytest.raises(InvalidRequest, match="uid 7 watches 3 services and topics by name"):
                world.watches.open(b"w", 3, more, uid=7)
        world.watches.open(b"v", 1, Scope(), uid=7)
        for number in (1, 2):
            world.watches.cancel(b"w", number)
        world.watches.open(b"w", 3, more, uid=7)
        assert len(world.watches) == 2

    in_world(story)


def test_topics_are_watched_apart_from_services() -> None:
    """One, or all, or with services; of a watch of services they are no part."""

    async def story(world: World) -> None:
        scopes = {
            b"services": Scope(),
            b"web": Scope(frozenset({"web"})),
            b"topics": Scope(None, frozenset()),
            b"room": Scope(None, frozenset({"room"})),
            b"both": Scope(frozenset({"db"}), frozenset({"web"})),
        }
        world.ask("track", topic="web", key="alice", **SERVICE)
        for name, scope in scopes.items():
            world.watches.begin(world.watches.open(name, 1, scope))
        await turn()
        world.ask("register", service="web", id="i", **SERVICE)
        world.ask("register", service="db", id="i", **SERVICE)
        world.ask("track", topic="room", key="bob", **SERVICE)
        await turn()

        def heard(name: bytes) -> list[str]:
            rows = [row[2] or ["-", "synced"] for row in world.rows(name)]
            return [f"{row[0]}:{row[6]}" if len(row) > 6 else row[0] for row in rows]

        assert heard(b"services") == ["-", "web", "db"]
        assert heard(b"web") == ["-", "web"]
        assert heard(b"topics") == ["web:presence", "-", "room:presence"]
        assert heard(b"room") == ["-", "room:presence"]
        assert heard(b"both") == ["web:presence", "-", "db"]
        for name in scopes:
            world.watches.drop(name)
        assert not world.watches._by_group

    in_world(story)


def test_a_watch_is_of_something() -> None:
    """Neither services nor topics: refused."""

    async def story(world: World) -> None:
        with pytest.raises(InvalidRequest, match="services or topics") as caught:
            world.watches.open(b"w", 1, Scope(None))
        assert caught.value.field == "services"
        assert len(world.watches) == 0

    in_world(story)
