"""The record: what an agent showed at any moment, and all that led there, over its restarts."""

import random
from collections.abc import Callable
from pathlib import Path

import pytest

from discoagent.agent.events import log_reader
from discoagent.agent.events import log_store as past_module
from discoagent.agent.events.log_reader import (
    CurrentState,
    LogReader,
    MissingSpan,
    PastState,
    State,
    Wanted,
)
from discoagent.agent.local_api.queries import Name
from discoagent.api.rules import Target
from discoagent.core.effects import EventKind
from discoagent.core.entry import Entry
from discoagent.store.rows import LoggedEvent
from tests.agent.events.token_world import NODES, World, end, three
from tests.core.vocabulary import entry
from tests.soak import in_soak
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

ALL = Wanted()
DAY = 86_400.0


def record(world: World, node: str, since_ms: int = 0) -> LogReader:
    """Return the record of a running agent; what is on disk is read from there."""
    history, log_store = world.histories[node], world.pasts[node]
    shown = list(world.running[node].everything())
    return LogReader(
        world.stores[node], CurrentState(log_store.incarnations(), shown, history.tail, since_ms)
    )


def shown(world: World, node: str) -> State:
    """Return what an agent shows now."""
    return {(of, it.key): it for of, it in world.running[node].everything()}


def state(then: PastState) -> State:
    """Return what was shown, by name."""
    return {(node, it.key): it for node, it in then.shown}


def story(events: list[LoggedEvent]) -> list[tuple[str, str, str]]:
    """Return kind, id and cause of each."""
    rows = []
    for each in events:
        about = each.event.entry or each.event.before
        assert about is not None
        rows.append((each.event.kind.value, about.id, each.event.cause.word))
    return rows


def replayed(events: list[LoggedEvent]) -> State:
    """Return what is shown after these; each must follow from those before it."""
    held: dict[Name, Entry] = {}
    for each in events:
        event = each.event
        about = event.entry or event.before
        assert about is not None
        name = (event.node, about.key)
        assert held.get(name) == event.before, f"{event.kind} {name} does not follow"
        assert event.entry != event.before, "a change that changes nothing"
        assert (event.kind is EventKind.REMOVED) == (event.entry is None)
        if event.entry is None:
            del held[name]
        else:
            held[name] = event.entry
    return held


def moments(world: World, node: str, *steps: Callable[[], object]) -> list[tuple[int, State]]:
    """Do each step, a second apart; return what an agent showed after each, and when."""
    found = []
    for step in steps:
        world.now += 1
        step()
        found.append((world.wall_ms(), shown(world, node)))
    world.now += 1
    return found


def test_any_moment_of_this_incarnation(world: World) -> None:
    """Also between two events, for entries of this node and of its peers."""
    known = moments(
        world,
        "a",
        lambda: world.put("b", entry("1")),
        lambda: world.put("a", entry("2"), entry("3")),
        lambda: world.put("b", entry("1", b"v2")),
        lambda: end(world, "a", "2"),
        lambda: end(world, "b", "1"),
    )

    for ms, expected in known:
        for later in (0, 500):
            assert state(record(world, "a").at(ms + later, ALL)) == expected
            assert record(world, "a").at(ms + later, ALL).missing is None


@pytest.mark.parametrize("killed", [False, True])
def test_any_moment_of_a_former_incarnation(world: World, killed: bool) -> None:
    """Before its checkpoint and after it; and those of the present one."""
    before = moments(world, "a", lambda: world.put("b", entry("1")), lambda: end(world, "b", "1"))
    world.checkpoint("a")
    after = moments(world, "a", lambda: world.put("c", entry("2")), lambda: end(world, "c", "of-c"))
    world.pasts["a"]._write()
    world.restart("a", killed=killed)
    now = moments(world, "a", lambda: world.put("c", entry("3")))

    for ms, expected in [*before, *after, *now]:
        found = record(world, "a").at(ms, ALL)
        assert (state(found), found.missing) == (expected, None)


def test_while_the_agent_was_away(world: World) -> None:
    """The answer has the last known state, and the time span without an observer."""
    world.checkpoint("a")
    ((_, before),) = moments(world, "a", lambda: world.put("b", entry("1")))
    world.end("a")
    ended = world.wall_ms()
    world.wait(3)
    away = world.wall_ms()
    end(world, "b", "1")
    world.wait(3)
    world.begin("a", "b")
    back = world.wall_ms()

    found = record(world, "a").at(away, ALL)

    assert state(found) == before
    assert found.missing == MissingSpan(ended, back)
    assert record(world, "a").at(back, ALL).missing is None


def test_before_the_record(world: World) -> None:
    """The answer has the first known state, and the time from which on it is known."""
    world.now += 60
    world.begin("d", "a")
    began, first = world.wall_ms(), shown(world, "d")
    moments(world, "d", lambda: end(world, "b", "of-b"))

    found = record(world, "d").at(began - 10_000, ALL)

    assert state(found) == first
    assert found.missing == MissingSpan(None, began)


def test_events_beyond_the_bound(world: World) -> None:
    """They are left out, even while they are still on disk."""
    known = moments(world, "a", lambda: world.put("b", entry("1")), lambda: end(world, "b", "1"))
    (first, _), (second, then) = known

    found = record(world, "a", since_ms=second).at(first, ALL)
    history = record(world, "a", since_ms=second).history(ALL, None, include_existing=False)

    assert (state(found), found.missing) == (then, MissingSpan(None, second))
    assert story(history.events) == [("removed", "1", "deregistered")]
    assert history.begins_ms == second


def test_instances_that_are_older_than_the_bound(world: World) -> None:
    """They are found, as they were at the bound, however long ago their last change was."""
    moments(
        world,
        "a",
        lambda: world.put("b", entry("1"), entry("2"), entry("ended")),
        lambda: world.put("b", entry("1", b"v2")),
        lambda: end(world, "b", "ended"),
    )
    world.now += 40 * DAY
    since = world.wall_ms()

    def events_of(name: str | None) -> list[LoggedEvent]:
        wanted = ALL if name is None else Wanted.of(Target(None, name, None))
        return record(world, "a", since).history(wanted, None, include_existing=True).events

    assert [(it.event.entry, it.seen_ms) for it in events_of("1")] == [(entry("1", b"v2"), since)]
    assert events_of("ended") == []
    moments(world, "a", lambda: end(world, "b", "2"))
    assert story(events_of("2")) == [("added", "2", "unknown"), ("removed", "2", "deregistered")]
    assert replayed(events_of(None)) == shown(world, "a")


def test_a_clock_that_was_set_back(world: World) -> None:
    """Of two moments with one name the later one is meant; nothing is lost or doubled."""
    moments(world, "a", lambda: world.put("b", entry("1")), lambda: world.put("b", entry("2")))
    world.set_back_ms = 2_500
    known = moments(world, "a", lambda: end(world, "b", "1"), lambda: world.put("c", entry("3")))

    for ms, expected in known:
        assert state(record(world, "a").at(ms, ALL)) == expected
    history = record(world, "a").history(ALL, None, include_existing=True)
    assert replayed(history.events) == shown(world, "a")
    world.checkpoint("a")
    world.restart("a")
    for ms, expected in known[:1]:
        assert state(record(world, "a").at(ms, ALL)) == expected


def test_of_what_is_asked_for(world: World) -> None:
    ((ms, _),) = moments(
        world, "a", lambda: world.put("b", entry("1"), entry("of-a"), entry("x", name="db"))
    )
    world.checkpoint("a")
    world.restart("a")
    read = record(world, "a")

    def ids(**wanted: object) -> list[str]:
        return sorted(it.id for _, it in read.at(ms, Wanted(**wanted)).shown)  # type: ignore[arg-type]

    assert ids(node="c") == ["of-c"]
    assert ids(services=frozenset({"db"})) == ["x"]
    assert ids(services=frozenset({"db", "nope"}), node="c") == []
    history = read.history(Wanted.of(Target(None, "of-a", None)), None, include_existing=True)
    assert {it.event.node for it in history.events} == {"a", "b"}


def test_entries_that_ended_while_the_agent_was_away(world: World) -> None:
    """This node's own have a cause, those of peers have none. Unchanged entries cause no event."""
    world.put("b", entry("1"), entry("2"))
    world.checkpoint("a")
    world.end("a")
    end(world, "b", "1")
    world.put("b", entry("2", b"v2"), entry("3"))
    world.begin("a", "b", lost=1)

    history = record(world, "a").history(ALL, None, include_existing=True)

    assert replayed(history.events) == shown(world, "a")
    after = story(
        [it for it in history.events if it.seen_ms >= world.pasts["a"].incarnations()[-1].begun_ms]
    )
    assert sorted(after[-4:]) == [
        ("added", "3", "unknown"),
        ("removed", "1", "unknown"),
        ("removed", "of-a", "exit"),
        ("updated", "2", "unknown"),
    ]


def test_a_node_that_is_late_after_a_restart_is_no_change(world: World) -> None:
    """Ready is not all: what is known again is the same, and only what stays away is gone."""
    world.checkpoint("a")
    world.end("a")
    world.caught_up = False
    world.begin("a")  # without any peer yet
    assert (
        story(record(world, "a").history(ALL, None, include_existing=True).events)[-1][0] == "added"
    )
    world.now += 1
    world.run("a", world.running["a"].seeds(["b:1"], world.now))
    end(world, "c", "of-c")
    history = record(world, "a").history(ALL, None, include_existing=True)

    assert replayed(history.events) == shown(world, "a")
    assert story(history.events)[-1] == ("removed", "of-c", "deregistered")
    assert [kind for kind, of, _ in story(history.events) if of == "of-b"] == ["added"]


def test_a_node_that_does_not_return_is_removed(world: World) -> None:
    """Once the agent has caught up."""
    world.checkpoint("a")
    world.end("a")
    world.kill("c")
    world.kill("b")
    world.caught_up = False
    world.begin("a")
    before = record(world, "a").history(ALL, None, include_existing=True).events
    assert "removed" not in {it[0] for it in story(before)}
    world.now += 5
    world.pasts["a"].catch_up()

    history = record(world, "a").history(ALL, None, include_existing=True)

    assert replayed(history.events) == shown(world, "a")
    gone = [it for it in history.events if it.event.kind is EventKind.REMOVED]
    assert {(it.event.node, it.event.cause.word, it.seen_ms) for it in gone} == {
        ("b", "unknown", world.wall_ms()),
        ("c", "unknown", world.wall_ms()),
    }


def test_events_that_the_disk_missed(world: World) -> None:
    """The state is known on this side of the gap only, and the answer reports the gap."""
    moments(world, "a", lambda: world.put("b", entry("1")))
    world.pasts["a"]._write()
    world.stores["a"].flush(5.0)
    ((lost, _),) = moments(world, "a", lambda: world.put("b", entry("2")))
    world.histories["a"].unwritten.clear()
    known = moments(world, "a", lambda: world.put("b", entry("3")), lambda: end(world, "b", "1"))
    world.pasts["a"]._write()
    world.checkpoint("a")
    world.restart("a")

    for ms, expected in known:
        assert state(record(world, "a").at(ms, ALL)) == expected
    missing = record(world, "a").at(lost, ALL).missing
    assert missing is not None
    assert missing.since_ms is None


def test_checkpoints_come_with_the_events(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """Thus every stored event has a checkpoint before it. After the agent's end none is written."""
    monkeypatch.setattr(past_module, "CHECKPOINT_EVENTS", 3)
    monkeypatch.setattr(past_module, "CHECKPOINT_SHARE", 0)
    world.checkpoint("a")
    (first,) = world.stores["a"].stored_logs()[1].checkpoints
    world.put("b", entry("1"), entry("2"))
    world.pasts["a"]._write()
    assert world.pasts["a"]._checkpointing is None, "too few events"
    world.put("b", entry("3"))
    world.pasts["a"]._write()

    def checkpoints() -> list[int]:
        world.turn()
        world.stores["a"].flush(5.0)
        return world.stores["a"].stored_logs()[1].checkpoints

    assert wait_until(lambda: (found := checkpoints())[1:] and found) == [first, first + 3]
    world.put("b", *(entry(each, b"v2") for each in "123"))
    world.pasts["a"].close()
    assert world.pasts["a"]._checkpointing is None


@pytest.mark.parametrize("is_readable", [True, False])
def test_a_past_state_is_computed_from_the_nearest_checkpoint(
    world: World, monkeypatch: pytest.MonkeyPatch, is_readable: bool
) -> None:
    monkeypatch.setattr(log_reader, "CHECKPOINT_COST", 0)
    moments = []
    for version in range(12):
        world.put("b", entry("1", b"v%d" % version))
        if version % 4 == 0:
            world.checkpoint("a")
        moments.append((world.pasts["a"]._wall_ms(), shown(world, "a")))
        world.now += 1
    assert world.stores["a"].flush(5.0)
    if not is_readable:
        monkeypatch.setattr(world.stores["a"], "checkpoint", lambda *_: None)
    read = []
    monkeypatch.setattr(log_reader, "_concerns", lambda event, _: read.append(event) or True)

    for ms, expected in moments:
        read.clear()
        assert state(record(world, "a").at(ms, ALL)) == expected
        assert len(read) <= (2 if is_readable else len(moments))


def check_shortcuts(read: LogReader, since: int, moments: list[int]) -> None:
    """The last events, and the answers about one id, are parts of the whole answers."""
    for begin, limit in ((None, 1), (None, 7), (None, 30), (since, 5), (None, 10_000)):
        whole = read.history(ALL, begin, include_existing=False).events
        assert read.latest(begin, limit).events[-limit:] == whole[-limit:]
    history = read.history(ALL, None, include_existing=True)
    of_one = read.history(Wanted(id="1"), None, include_existing=True).events
    assert of_one == [it for it in history.events if story([it])[0][1] == "1"]
    for ms in moments:
        expected = {name: it for name, it in state(read.at(ms, ALL)).items() if it.id == "1"}
        assert state(read.at(ms, Wanted(id="1"))) == expected


def random_story(seed: int, steps: int, directory: Path) -> None:
    """Random changes and restarts: each moment is answered as it was, or as uncertain."""
    rng = random.Random(seed)
    world = three(directory)
    node = "a"
    known: list[tuple[int, State]] = []
    world.checkpoint(node)
    try:
        for _ in range(steps):
            world.now += rng.choice((0.01, 0.5))
            match rng.randrange(10):
                case 0:
                    world.restart(node, killed=rng.random() < 0.5)
                case 1:
                    world.restart(rng.choice("bc"), lost=rng.randrange(2))
                case 2 | 3:
                    end(world, rng.choice(NODES), rng.choice("123"))
                case 4:
                    world.checkpoint(node)
                case 5:
                    world.pasts[node]._write()
                case _:
                    world.put(rng.choice(NODES), entry(rng.choice("123"), rng.randbytes(2)))
            known.append((world.wall_ms(), shown(world, node)))
        read = record(world, node)
        unsure = 0
        for ms, expected in known:
            found = read.at(ms, ALL)
            assert state(found) == expected or found.missing is not None
            unsure += found.missing is not None
        assert unsure < len(known)
        history = read.history(ALL, None, include_existing=True)
        assert replayed(history.events) == shown(world, node)
        since = rng.choice(known)[0]
        latest = read.history(ALL, since, include_existing=False).events
        assert latest == [it for it in history.events if it.seen_ms >= since]
        check_shortcuts(read, since, [ms for ms, _ in known[::5]])
        assert replayed(read.history(ALL, since, include_existing=True).events) == shown(
            world, node
        )
    finally:
        world.close()


@pytest.mark.parametrize("seed", [*range(4), *map(in_soak, range(4, 12))])
def test_a_random_story(tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    if seed % 2:
        monkeypatch.setattr(log_reader, "CHECKPOINT_COST", 0)
    random_story(seed, 80, tmp_path)


@pytest.mark.soak
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", range(100, 400))
def test_many_random_stories(tmp_path: Path, seed: int) -> None:
    random_story(seed, 300, tmp_path)
