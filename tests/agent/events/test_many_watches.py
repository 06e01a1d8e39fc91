"""Many watches of one topic each: what their resumption costs."""

from dataclasses import replace

import pytest

from discoagent.agent.events import event_log, log_store
from discoagent.agent.local_api.queries import Scope
from discoagent.core.entry import Entry, Kind
from discoagent.store import database
from tests.agent.events.token_world import Watcher, World
from tests.core.vocabulary import calls_of, entry

pytestmark = pytest.mark.usefixtures("patience")


def meta(topic: str, number: int) -> Entry:
    return replace(entry(str(number), name=topic), kind=Kind.PRESENCE)


def quiet(world: World, topic: str, *, steps: bool = False) -> Watcher:
    """Return a watcher of a topic that went away from agent a."""
    watcher = world.watch("a", Scope(None, frozenset({topic})))
    watcher.at, watcher.steps = None, steps
    return watcher


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("steps", [False, True])
def test_resuming_does_not_cost_watches_times_unrelated_events(world, monkeypatch, restart, steps):
    """Each watch has an older token than the one before it, and gets exactly its own event."""
    monkeypatch.setattr(event_log, "EVENTS_KEPT", 50)
    monkeypatch.setattr(log_store, "INDEXED_TOGETHER", 300)
    monkeypatch.setattr(log_store, "INDEX_SECONDS", 600.0)
    watchers = []
    for number in range(20):
        watchers.append(quiet(world, f"room{number}", steps=steps))
        world.put("a", meta(f"room{number}", number))
    world.put("a", *(meta("busy", number) for number in range(2_000)))
    world.checkpoint("a")
    if restart:
        world.restart("a")
        world.checkpoint("a")
    unpacked = []
    unpack = database._events
    monkeypatch.setattr(database, "_events", lambda *row: unpacked.append(1) or unpack(*row))

    world.go_on(watchers[-1], "a")
    first = len(unpacked)
    costs = [calls_of(lambda it=it: world.go_on(it, "a")) for it in reversed(watchers[:-1])]

    assert [it.told for it in watchers] == [[("added", str(number))] for number in range(20)]
    assert len(unpacked) - first <= len(costs), "at most a chunk for each"
    assert max(costs) < 2_000, "less than a call for each unrelated event"


def test_a_log_that_lacks_events_is_not_read_for_each_watch(world, monkeypatch):
    monkeypatch.setattr(event_log, "EVENTS_KEPT", 50)
    monkeypatch.setattr(log_store, "INDEX_SECONDS", 600.0)
    watchers = [quiet(world, f"room{number}") for number in range(10)]
    world.put("b", *(meta(f"room{number}", number) for number in range(500)))
    del world.histories["a"].unwritten[-100:]
    world.checkpoint("a")
    world.go_on(watchers[0], "a")
    monkeypatch.setattr(database, "_events", lambda *_: pytest.fail("read again"))

    for number, watcher in enumerate(watchers[1:], 1):
        world.go_on(watcher, "a")
        assert watcher.told == [("added", str(number))]
