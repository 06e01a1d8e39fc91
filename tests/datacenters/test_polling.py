"""One hop of the long poll, between a table that the test writes and an importer."""

from itertools import count

import pytest

from discoagent.core.entry import Cause, Entry, Kind
from discoagent.datacenters import codec, limits
from discoagent.datacenters.importer import Importer
from discoagent.datacenters.merge import Meter
from discoagent.datacenters.messages import Ask, Refusal, State, Tell, ViewKey, Want
from discoagent.datacenters.server import Server
from discoagent.datacenters.shelf import Shelf
from discoagent.datacenters.table import Slice, Table
from discoagent.datacenters.view import Condition, Terms

WEB, API = (ViewKey("west", Kind.SERVICE, name) for name in ("web", "api"))
SOURCE = "", "gateway"
CAUSE = Cause("registered", b"", 1)


class Hop:
    """A source with the tables `web` and `api`, and an asker."""

    def __init__(self):
        self.now, self.sizes, self.events, news = 0.0, [], [], set()
        self.asks = []
        self.shelf = Shelf(
            lambda key, _: Table(key, 1, news), lambda _: None, most=2, most_each=2, linger=60
        )
        self.tables = {key: self.shelf.pin(key, 0) for key in (WEB, API)}
        self.server = Server(self.shelf, news, lambda *_: None)
        self.meter = Meter()
        self.importer = Importer(Terms(self.meter, 4, 60), count(1), of_gateway=False)
        self.importer.use([SOURCE], 0)
        self._clock = count(1)

    def put(self, view, entry_id, body, node="a"):
        table, key = self.tables[view], (view.name, node)
        table.slices.setdefault(key, Slice())
        entry = None if body is None else Entry(Kind.SERVICE, view.name, entry_id, b"o", body)
        table.put(key, entry_id, entry, CAUSE)
        table.describe(key, (1, next(self._clock)), State.STEADY, b"host", self.now)

    def round(self):
        """Let one Ask and its Tell pass; return whether there was an answer."""
        for table in self.tables.values():
            table.date = table.steady_date = self.now
        for _, ask in self.importer.asks(self.now):
            self.asks.append(ask)
            self.server.asked("asker", codec.decode_ask(codec.encode_ask(ask)), self.now)
        for _, (ask, held, updates, refused, _) in self.server.answers(self.now):
            frame = codec.encode_tell(Tell(ask.number, held, "west", 0, updates, refused))
            self.sizes.append(len(frame))
            changed = self.importer.told(SOURCE, codec.decode_tell(frame), self.now)
            self.events += [event for it in changed for event in it.events]
            return True
        return False

    def rest(self):
        assert not all(self.round() for _ in range(200)), "the poll does not come to rest"

    def agrees(self, view):
        return entries(view) == entries(self.tables[view.key])


def entries(table):
    return {key: it.entries for key, it in table.slices.items() if it.entries}


@pytest.fixture
def hop():
    return Hop()


def fill(hop, number, body=b"x" * 16_000):
    for at in range(number):
        hop.put(WEB, f"i{at}", body, node=f"n{at % 3}")


def test_pages_are_installed_together_while_the_table_changes(hop):
    fill(hop, 200)
    view = hop.importer.shelf.pin(WEB, 0)

    for at in range(5):
        hop.round()
        hop.put(WEB, f"i{at}", None, node=f"n{at % 3}")
    assert (view.in_transfer, view.size, hop.events) == (True, 0, [])
    hop.rest()

    assert view.size == 195
    assert hop.agrees(view)
    assert max(hop.sizes) < limits.WINDOW_MAX * 1.1


def test_a_long_transfer_delays_no_other_view(hop):
    small = hop.importer.shelf.pin(API, 0)
    hop.rest()
    fill(hop, 200)
    large = hop.importer.shelf.pin(WEB, 0)
    hop.round()

    hop.put(API, "one", b"body")
    hop.round()

    assert (small.size, large.in_transfer) == (1, True)


def test_an_answer_has_no_more_updates_than_the_decoder_accepts(hop, monkeypatch):
    for module in (limits, codec):
        monkeypatch.setattr(module, "WANTS_MAX", 3)
    fill(hop, 100, b"x" * 1_000)
    views = [hop.importer.shelf.pin(it, 0) for it in (WEB, API)]
    hop.rest()

    assert all(map(hop.agrees, views))


def test_the_labels_of_a_node_are_not_repeated_on_each_page(hop):
    fill(hop, 30, b"x" * 1_000)
    key, host = ("web", "n0"), b"h" * 50_000
    hop.tables[WEB].describe(key, (1, 99), State.STEADY, host, 0)
    view = hop.importer.shelf.pin(WEB, 0)
    hop.rest()

    assert view.slices[key].host == host
    assert sum(hop.sizes) < 2 * len(host)


def test_pages_that_were_lost_are_sent_again(hop):
    fill(hop, 20)
    view = hop.importer.shelf.pin(WEB, 0)
    ((_, ask),) = hop.importer.asks(0)
    hop.server.asked("asker", ask, 0)
    assert list(hop.server.answers(0))

    hop.now = limits.ASK_AGAIN
    hop.importer.tick(hop.now)
    hop.rest()

    assert hop.agrees(view)


def test_many_askers_of_small_deltas_get_no_snapshot(hop):
    table, cursors = hop.tables[WEB], []
    for _ in range(2 * limits.TRANSFERS_MAX):
        hop.put(WEB, "one", b"body")
        cursors.append(table.update(Want(WEB), 0).cursor)
    fill(hop, 3)

    assert [table.update(Want(WEB, it), 0).base for it in cursors] == cursors


def test_a_delta_of_several_pages_keeps_its_causes(hop):
    view = hop.importer.shelf.pin(WEB, 0)
    hop.rest()

    fill(hop, 100)
    hop.rest()

    assert hop.agrees(view)
    assert {it.cause for it in hop.events} == {CAUSE}


def test_a_cursor_beyond_the_log_gets_the_differences_by_a_snapshot(hop):
    for name in ("stays", "ends"):
        hop.put(WEB, name, b"body")
    hop.importer.shelf.pin(WEB, 0)
    hop.rest()
    hop.events.clear()

    hop.put(WEB, "ends", None)
    for at in range(limits.LOG_MIN):
        hop.put(WEB, "busy", str(at).encode())
    for _ in range(2):
        hop.shelf.sweep(0, 3600)
    hop.rest()

    assert sorted((it.kind, (it.entry or it.before).id, it.cause.word) for it in hop.events) == [
        ("added", "busy", "unknown"),
        ("removed", "ends", "unknown"),
    ]


def test_one_answer_begins_few_views_and_refused_ones_hold_up_no_other(hop, monkeypatch):
    monkeypatch.setattr(limits, "NEW_WANTS_MAX", 1)
    views = [hop.importer.shelf.pin(it, 0) for it in (WEB._replace(name="third"), WEB, API)]

    for _ in range(2):
        hop.round()
    assert [it.condition(0) for it in views] == [
        Condition.LIMIT,
        Condition.FRESH,
        Condition.LOADING,
    ]
    hop.round()

    assert views[2].condition(0) is Condition.FRESH


def wanted(ask):
    return [it.view for it in ask.wants]


def test_an_ask_repeats_only_the_views_that_have_moved(hop):
    views = [hop.importer.shelf.pin(it, 0) for it in (WEB, API)]
    hop.rest()

    for view in views:
        hop.put(view.key, "one", b"body")
        hop.rest()
        assert (wanted(hop.asks[-1]), view.size) == ([view.key], 1)
    hop.now = 3
    hop.server.tick(hop.now)
    hop.rest()

    assert wanted(hop.asks[-1]) == []
    assert [it.date for it in views] == [3, 3]


def test_a_view_that_takes_the_place_of_another_is_asked_for(monkeypatch):
    monkeypatch.setattr(limits, "VIEWS_MAX", 1)
    hop = Hop()
    hop.importer.shelf.pin(WEB, 0)
    hop.round()
    hop.importer.shelf.unpin(WEB, 0)

    view = hop.importer.shelf.pin(API, 0)
    hop.round()

    assert (wanted(hop.asks[-1]), view.condition(0)) == ([API], Condition.FRESH)


def test_a_view_that_is_given_up_is_withdrawn(hop):
    views = [hop.importer.shelf.pin(it, 0) for it in (WEB, API)]
    hop.rest()

    views[0].fail(0)
    hop.put(WEB, "one", b"body")
    hop.rest()

    assert (hop.asks[-1].amends, wanted(hop.asks[-1])) == (0, [API])


def test_an_amendment_of_an_unknown_ask_is_dropped(hop):
    assert hop.server.asked("a", Ask(1, (Want(WEB),)), 0)

    assert not hop.server.asked("b", Ask(2, (), amends=1), 0)
    assert not hop.server.asked("a", Ask(3, (), amends=2), 0)
    assert not hop.server.asked("a", Ask(2, (Want(API),), amends=1), 0)
    assert hop.server.asked("a", Ask(2, (Want(WEB),), amends=1), 0)


def test_a_refusal_is_told_once_and_not_in_a_loop(hop):
    view = hop.importer.shelf.pin(WEB._replace(name="third"), 0)

    hop.rest()

    assert (view.refusal(0), view.condition(0)) == (Refusal.LIMIT, Condition.LIMIT)
    assert len(hop.sizes) == 1


def test_a_view_that_is_given_up_frees_its_memory_and_returns(hop):
    fill(hop, 50)
    view = hop.importer.shelf.pin(WEB, 0)
    hop.rest()
    assert hop.meter.used > 50 * 16_000

    view.fail(0)
    assert (hop.meter.used, view.condition(1)) == (0, Condition.LIMIT)
    hop.now = 61
    hop.importer.tick(hop.now)
    hop.rest()

    assert view.condition(hop.now) is Condition.FRESH
    assert hop.agrees(view)


def test_slices_without_entries_are_forgotten_on_both_sides(hop):
    view = hop.importer.shelf.pin(WEB, 0)
    for body in (b"body", None):
        hop.put(WEB, "one", body)
        hop.rest()
    assert len(view.slices) == 1

    for shelf in (hop.shelf, hop.importer.shelf):
        shelf.sweep(3601, 3600)

    assert (view.slices, hop.tables[WEB].slices, hop.meter.used) == ({}, {}, 0)


def test_waiting_asks_are_bounded_and_silent_askers_make_room(hop, monkeypatch):
    monkeypatch.setattr(limits, "WANTS_HELD_MAX", 4)
    ask = Ask(1, (Want(WEB), Want(API)))

    assert [hop.server.asked(name, ask, 0) for name in "abac"] == [True, True, True, False]
    hop.server.tick(limits.ASKER_LIFE + 1)
    assert hop.server.asked("c", ask, limits.ASKER_LIFE + 1)
