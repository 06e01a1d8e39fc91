"""Askers share the transfers of a table: what one leaves behind must not mislead another."""

import pytest

from discoagent.datacenters import limits
from discoagent.datacenters.messages import Want
from discoagent.datacenters.view import Condition
from tests.datacenters.test_polling import CAUSE, WEB, Hop


@pytest.fixture
def hop(monkeypatch):
    """Each entry fills a page."""
    monkeypatch.setattr(limits, "PAGE_BYTES", 200)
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
