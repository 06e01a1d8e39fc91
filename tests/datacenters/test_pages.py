"""Askers share the transfers of a table: what one leaves behind must not mislead another."""

import pytest

from discoagent.datacenters import limits
from discoagent.datacenters.messages import Ask, State, Want
from discoagent.datacenters.view import Condition
from tests.datacenters.test_polling import API, CAUSE, WEB, Hop


@pytest.fixture
def hop(monkeypatch):
    """Each entry fills a page, and each page an answer."""
    for name in ("PAGE_BYTES", "WINDOW_MIN", "WINDOW_FIRST", "WINDOW_MAX"):
        monkeypatch.setattr(limits, name, 200)
    monkeypatch.setattr(limits, "TRANSFER_PAGES_SPARE", 0)
    hop = Hop()
    rewrite(hop, 0)
    return hop


def rewrite(hop, version):
    for node in "abc":
        hop.put(WEB, "w", b"%d" % version * 200, node)


def test_large_deltas_in_a_row_stay_deltas(hop):
    view = hop.importer.shelf.pin(WEB, 0)
    hop.rest()
    hop.events.clear()
    for version in range(1, limits.TRANSFERS_MAX + 3):
        rewrite(hop, version)
        hop.rest()

    assert hop.agrees(view)
    assert {event.cause for event in hop.events} == {CAUSE}


def test_an_asker_gets_no_snapshot_that_it_has_already(hop):
    """Other askers have begun as many deltas as a table holds."""
    table, view = hop.tables[WEB], hop.importer.shelf.pin(WEB, 0)
    hop.rest()
    cursor = view.want(("", "gateway")).cursor
    for version in range(1, limits.TRANSFERS_MAX + 1):
        rewrite(hop, version)
        table.update(Want(WEB, cursor._replace(number=cursor.number + version)), 0)
    hop.rest()

    assert hop.agrees(view)


def test_a_new_view_does_not_show_the_outdated_snapshot_of_another_asker(hop):
    hop.round()
    hop.tables[WEB].update(Want(WEB), 0)
    hop.put(WEB, "w", None)
    view = hop.importer.shelf.pin(WEB, 0)
    while view.condition(0) is Condition.LOADING:
        assert hop.round()

    assert hop.agrees(view)


def test_a_snapshot_is_not_continued_by_a_delta_to_the_same_cursor(hop, monkeypatch):
    """The asker got the snapshot for lack of room; then another one with its cursor found some."""
    table, view = hop.tables[WEB], hop.importer.shelf.pin(WEB, 0)
    hop.rest()
    cursor = view.want(("", "gateway")).cursor
    table.withdraw_pages()
    rewrite(hop, 1)
    table.update(Want(WEB, cursor._replace(number=cursor.number + 1)), 0)
    with monkeypatch.context() as patch:
        patch.setattr(limits, "TRANSFERS_MAX", 1)
        hop.round()
    table.update(Want(WEB, cursor), 0)
    hop.rest()

    assert hop.agrees(view)


def test_a_forgotten_slice_does_not_shift_the_pages_of_a_snapshot(hop):
    """The asker has one page. The transfer expires, and another asker begins it again."""
    table, view = hop.tables[WEB], hop.importer.shelf.pin(WEB, 0)
    hop.put(WEB, "w", b"small")
    hop.put(WEB, "w", None)
    for node in "bcdef":
        hop.put(WEB, "w", b"x" * 85, node)
    hop.round()
    hop.now = limits.TRANSFER_LIFE + 1
    table.sweep(hop.now, forget_after=1)
    table.update(Want(WEB), hop.now)
    hop.rest()

    assert hop.agrees(view)


def test_more_askers_than_transfers_do_not_displace_each_other(hop):
    """All have the snapshot, and need deltas from different cursors."""
    table = hop.tables[WEB]
    cursor = table.update(Want(WEB), 0).cursor
    for version in range(limits.TRANSFERS_MAX + 2):
        rewrite(hop, version)
    numbers = range(cursor.number, cursor.number + limits.TRANSFERS_MAX + 1)
    wants = [Want(WEB, cursor._replace(number=it)) for it in numbers]
    for _ in range(3):
        updates = [table.update(want, 0) for want in wants]
        wants = [
            Want(WEB, w.cursor, it.cursor, it.page + 1)
            for w, it in zip(wants, updates, strict=True)
        ]

    assert all(it.last for it in updates)


def test_new_states_of_several_pages_and_views_take_one_poll(hop):
    """They are not urgent, but no view gets its date before it has them all."""
    for node in "abc":
        hop.put(API, "w", b"body", node)
    views = [hop.importer.shelf.pin(key, 0) for key in (WEB, API)]
    hop.rest()
    for table in hop.tables.values():
        for key in table.slices:
            table.describe(key, (2, 1), State.DOUBTFUL, b"another host" * 20, 0)
    hop.now = 1
    hop.server.tick(1)
    hop.rest()

    assert [view.date for view in views] == [1, 1]


def test_a_whole_ask_gets_no_delta_of_the_full_answer_that_it_crossed(hop):
    """The asker would drop it, and the answer for a new view would wait behind it."""
    for key in (WEB, API):
        hop.importer.shelf.pin(key, 0)
    hop.rest()
    for key in (WEB, API):
        hop.put(key, "new", b"x" * 200)
    ((_, first),) = hop.server.answers(0)
    hop.server.asked("asker", Ask(first.ask.number + 1, first.ask.wants[:1]), 0)
    hop.server.tick(limits.HOLD)
    ((_, second),) = hop.server.answers(limits.HOLD)

    assert [it.view for it in first.updates] == [WEB]
    assert second.updates == ()
