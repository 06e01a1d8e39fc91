"""Resuming from a token after restarts of the agent that issued it."""

import pytest

from discoagent.agent.events import event_log as history_module
from discoagent.api.token import read
from tests.agent.events.token_world import Watcher, World, away, end
from tests.core.vocabulary import entry

pytestmark = pytest.mark.usefixtures("patience")


def test_over_restarts_nothing_is_reset(world: World) -> None:
    """Events from before, between and after the restarts arrive once, in order."""
    watcher = away(world, "a")
    world.put("b", entry("1"))
    world.restart("a")
    world.put("a", entry("2"))
    world.restart("a")
    world.put("c", entry("3"))

    world.go_on(watcher, "a")

    assert watcher.resets == []
    assert watcher.told == [("added", "1"), ("added", "2"), ("added", "3")]


def test_each_token_on_the_way_over_restarts(world: World) -> None:
    """A watcher that stops at any of the missed events can resume from there."""
    watcher = away(world, "a")
    world.put("b", entry("1"), entry("2"))
    world.restart("a")
    world.put("a", entry("3"), entry("4"))
    told = []
    for _ in range(5):
        watcher.enough = 1
        world.go_on(watcher, "a")
        told += watcher.told

    assert told == [("added", each) for each in "1234"]


def test_an_instance_that_ended_while_the_agent_was_away(world: World) -> None:
    """Its removal, with the cause, is the first event after the start."""
    watcher = away(world, "a")
    world.restart("a", lost=1)

    world.go_on(watcher, "a")

    assert (watcher.told, watcher.resets) == ([("removed", "of-a")], [])


def test_a_node_that_changed_while_the_agent_was_away_is_reset(world: World) -> None:
    """The agent did not see the steps. Other nodes are not reset."""
    watcher = away(world, "a")
    world.put("b", entry("1"))
    world.put("c", entry("2"))
    world.end("a")
    world.put("b", entry("3"))
    world.begin("a", "b", "c")
    world.put("c", entry("4"))
    world.put("b", entry("5"))

    world.go_on(watcher, "a")

    assert watcher.resets == ["b"]
    assert watcher.told[:3] == [("added", "1"), ("added", "2"), ("added", "4")]
    assert sorted(watcher.told[3:]) == [("added", each) for each in ("1", "3", "5", "of-b")]


@pytest.mark.parametrize("killed", [False, True])
def test_changes_since_the_start_follow_step_by_step(world: World, killed: bool) -> None:
    """A client that turns a reset into differences would otherwise hide those changes."""
    watcher = away(world, "a")
    watcher.steps = True
    world.pasts["a"]._write()
    world.put("c", entry("1"))
    world.end("a", killed=killed)
    world.put("b", entry("2"))
    world.begin("a", "b", "c")
    world.put("b", entry("2", b"v2"), entry("3"))
    end(world, "b", "of-b")
    world.put("c", entry("1", b"v2"))

    world.go_on(watcher, "a")

    of_b = [
        ("added", "of-b"),
        ("added", "2"),
        ("updated", "2"),
        ("added", "3"),
        ("removed", "of-b"),
    ]
    told = [each for each in watcher.told if each[1] not in ("1", "of-c")]
    assert sorted(told[:2]) == sorted(of_b[:2])
    assert told[2:] == of_b[2:]
    assert [each for each in watcher.told if each[1] == "1"] == [("added", "1"), ("updated", "1")]
    assert watcher.resets == (["b", "c"] if killed else ["b"])


def test_a_watcher_that_stops_before_that_reset_gets_it_later(world: World) -> None:
    """The token before the reset must not cover it."""
    watcher = away(world, "a")
    world.end("a")
    world.put("b", entry("3"))
    world.begin("a", "b", "c")
    world.put("c", entry("4"))
    watcher.enough = 1
    world.go_on(watcher, "a")
    assert watcher.told == [("added", "4")]
    watcher.enough = None

    world.go_on(watcher, "a")

    assert watcher.resets == ["b"]
    assert sorted(watcher.told) == [("added", "3"), ("added", "of-b")]


def test_nodes_that_came_and_went_while_the_agent_was_away(world: World) -> None:
    watcher = away(world, "a")
    world.end("a")
    world.kill("c")
    world.begin("d", "b")
    world.put("d", entry("of-d"))
    world.wait(6)
    world.begin("a", "b")

    world.go_on(watcher, "a")

    assert watcher.resets == ["c"]
    assert watcher.told == [("added", "of-d")]


def test_a_kill_loses_the_last_events_of_the_log(world: World) -> None:
    """The nodes of lost events are reset, unchanged nodes are not."""
    watcher = away(world, "a")
    world.put("b", entry("1"))
    world.pasts["a"]._write()
    seen = away(world, "a")
    world.put("b", entry("2"))
    unwritten = away(world, "a")
    world.restart("a", killed=True)

    world.go_on(watcher, "a")
    assert watcher.resets == ["b"]
    world.go_on(seen, "a")
    assert seen.resets == ["b"]
    world.go_on(unwritten, "a")
    assert (unwritten.told, unwritten.resets) == ([], [])


def test_a_kill_that_loses_an_own_event(world: World) -> None:
    """The entry was stored, and its event was not: this node is reset, too."""
    world.pasts["a"]._write()
    watcher = away(world, "a")
    world.put("a", entry("1"))
    world.restart("a", killed=True)

    world.go_on(watcher, "a")

    assert watcher.resets == ["a"]


def test_without_a_good_store_the_node_itself_is_reset(world: World) -> None:
    watcher = away(world, "a")
    world.end("a")
    world.begin("a", "b", good=False)

    world.go_on(watcher, "a")

    assert watcher.resets == ["a"]


def test_a_token_of_another_agent_and_a_restart_of_this_one(world: World) -> None:
    """This agent knows how it went on itself, even where the other does not."""
    watcher = away(world, "b")
    world.restart("a", lost=1)
    world.put("a", entry("1"))
    elsewhere = Watcher(view=dict(watcher.view), token=watcher.token)

    world.go_on(watcher, "a")
    world.go_on(elsewhere, "c")

    assert watcher.told == [("removed", "of-a"), ("added", "1")]
    assert (watcher.resets, elsewhere.resets) == ([], ["a"])


def test_events_that_are_only_on_disk(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """Memory holds the last events; earlier ones are read from disk."""
    monkeypatch.setattr(history_module, "EVENTS_KEPT", 5)
    watcher = away(world, "a")
    for number in range(250):
        world.put("b", entry("1", b"%d" % number))
    world.pasts["a"]._write()
    world.put("b", entry("2"))
    missed = [("added", "1"), *[("updated", "1")] * 249, ("added", "2")]

    world.go_on(watcher, "a")

    assert (watcher.told, watcher.resets) == (missed, [])
    assert read(watcher.token).giver == (*world.running["a"].id, world.histories["a"].number)
