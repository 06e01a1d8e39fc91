"""Views that go on from the last token where they can, and the differences after a reset."""

from typing import Any

import pytest

from discoagent.api.token import Giver, Vector, read, write
from discoagent.client.calls import Since
from discoagent.client.watching.view import WatchView
from discoagent.model.instance import Event, ServiceEvent
from tests.client.specimens import CAUGHT_UP, SYNCED, added, removed, reset, row, updated

HERE, DB, NEW = row(), row("db", "db-1", "b"), row("new", "n", "b")
HERE_81 = row(port=81)


def token(number: int) -> str:
    """Return the token that agent a gives after so many events."""
    return write(1, Giver("a", 5, number), Vector({"a": (5, number), "b": (6, number)}))


def at(event: list[Any], where: str | int | None) -> list[Any]:
    """Return an event with the token of its watcher."""
    return [*event[:6], where, event[7]]


def kept(of: Any) -> list[Any]:
    """Return the event of an instance that did not change."""
    return ["kept", 0, of, None, None, b"", None, None]


def told(events: list[Event]) -> list[tuple[str, str | None]]:
    """Return kind and service of events."""
    return [(it.kind, it.instance.service if it.instance else it.node) for it in events]


@pytest.fixture
def view() -> WatchView[Event]:
    """Return a view that has shown two instances, with tokens."""
    view = WatchView(ServiceEvent.from_row)
    assert view.begin() is None
    view.receive([at(added(HERE), "1.lost"), at(added(DB), "1.lost"), at(SYNCED, token(1))], 0.0)
    return view


def test_a_watch_continues_from_the_last_token(view: WatchView[Event]) -> None:
    assert view.begin() == Since(token(1), 0)

    events = view.receive([at(updated(HERE_81, HERE), token(2)), at(SYNCED, token(3))], 0.0)

    assert [(it.kind, it.token) for it in events] == [("updated", token(2))]
    assert view.begin() == Since(token(3), 0)


def test_in_a_large_cluster_it_sends_the_last_number(view: WatchView[Event]) -> None:
    (event,) = view.receive([at(added(NEW), 2)], 0.0)

    assert event.token is None
    assert view.begin() == Since(token(1), 2)

    view.receive([at(SYNCED, token(4))], 0.0)

    assert view.begin() == Since(token(4), 0)


def test_one_that_was_cut_off_halfway_asks_for_the_present(view: WatchView[Event]) -> None:
    """Within a present, or within what was missed, it has no token."""
    view.begin()
    view.receive([at(updated(HERE_81, HERE), token(2))], 0.0)

    assert view.begin() is None
    events = view.receive([added(HERE_81), added(DB), at(SYNCED, token(3))], 0.0)
    assert events == []

    view.receive([at(reset(), "1.lost"), at(added(DB), "1.lost")], 0.0)

    assert view.begin() is None


def test_a_reset_of_a_node_shows_the_true_differences(view: WatchView[Event]) -> None:
    """With the last of them the watcher has seen all of it; before, it has not."""
    view.begin()
    doubt = write(1, None, Vector({"a": (5, 1), "b": (7, 0)}))
    batch = [at(reset("b"), doubt), at(added(NEW), doubt), at(added(row("x", node="b")), doubt)]

    events = view.receive([*batch, at(SYNCED, token(3))], 0.0)
    events += view.receive([CAUGHT_UP], 0.0)

    assert told(events) == [("added", "new"), ("added", "x"), ("removed", None)]
    assert events[0].token == doubt
    assert read(events[1].token).vector == {"a": (5, 3), "b": (6, 0)}
    assert events[2].token == token(3)


def test_missing_instances_are_in_doubt(view: WatchView[Event]) -> None:
    """Until the agent has caught up more is shown than it knows; no token may hide that."""
    view.begin()
    view.receive([at(reset("b"), "1.lost"), at(SYNCED, token(3))], 0.0)

    (event,) = view.receive([at(updated(HERE_81, HERE), token(4))], 0.0)
    assert read(event.token) == (1, None, {"a": (5, 4), "b": (6, 0)})

    (gone,) = view.receive([CAUGHT_UP], 0.0)
    assert gone.token == token(4)


def test_from_a_token_of_the_user_s_all_goes_out_as_it_comes() -> None:
    """The view does not know what was seen before: it shows updates, removals and resets of it."""
    view = WatchView(ServiceEvent.from_row, token(1))
    assert view.begin() == Since(token(1), 0, kept=True)

    events = view.receive(
        [
            at(updated(HERE_81, HERE), token(2)),
            at(removed(DB), token(3)),
            at(reset("b"), "1.doubt"),
            at(added(NEW), "1.doubt"),
            kept(HERE_81),
            at(SYNCED, token(4)),
        ],
        0.0,
    )

    assert [it.kind for it in events] == ["updated", "removed", "reset", "added", "synced"]
    assert [it.token for it in events] == [token(2), token(3), "1.doubt", "1.doubt", token(4)]


def test_restored_instances_are_known() -> None:
    """So that a reset later on shows the true differences, as it always does."""
    view = WatchView(ServiceEvent.from_row, token(1))
    view.begin()
    view.receive([kept(HERE), kept(DB), at(SYNCED, token(2))], 0.0)
    assert view.begin() == Since(token(2), 0)

    events = view.receive([reset("b"), added(NEW), at(SYNCED, token(3)), CAUGHT_UP], 0.0)

    assert told(events) == [("added", "new"), ("removed", None)]
    assert events[1].before is not None
    assert events[1].before.service == "db"


def test_cut_off_before_the_restored_instances_are_known() -> None:
    """It goes on from where the agent stopped, and gets again what did not change."""
    view = WatchView(ServiceEvent.from_row, token(1))
    view.begin()
    view.receive([at(updated(HERE_81, HERE), token(2)), kept(HERE_81)], 0.0)

    assert view.begin() == Since(token(2), 0, kept=True)
    view.receive([kept(HERE_81), kept(DB), at(SYNCED, token(3))], 0.0)

    view.begin()
    assert view.receive([reset(), added(HERE_81), added(DB), SYNCED, CAUGHT_UP], 0.0) == []


def test_a_present_instance_may_precede_later_changes(view: WatchView[Event]) -> None:
    """So these are shown one by one; `synced` comes later."""
    view.begin()
    events = view.receive([at(reset("b"), "1.doubt"), added(DB), ["told", *SYNCED[1:]]], 0.0)
    events += view.receive([updated(row("db", "db-1", "b", port=81), DB), SYNCED], 0.0)

    assert [(it.kind, it.cause) for it in events] == [("updated", "updated")]


def test_a_missing_instance_that_is_registered_again_is_another(view: WatchView[Event]) -> None:
    """The one was removed, the other added; the same one registered again is neither."""
    view.begin()
    view.receive([at(reset("b"), "1.doubt"), ["told", *SYNCED[1:]]], 0.0)
    another = row("db", "db-1", "b", ref=(9, 9))

    gone, come = view.receive([at(added(another), token(4))], 0.0)

    assert [(gone.kind, gone.cause), (come.kind, come.cause)] == [
        ("removed", "unknown"),
        ("added", "registered"),
    ]
    assert come.token == token(4)
    assert view.receive([at(SYNCED, token(5)), CAUGHT_UP], 0.0) == []

    view.begin()
    view.receive([at(reset("b"), "1.doubt"), ["told", *SYNCED[1:]]], 0.0)
    assert view.receive([added(another), SYNCED, CAUGHT_UP], 0.0) == []
