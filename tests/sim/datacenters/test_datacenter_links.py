"""Stories of datacenters that are joined by a far or narrow link."""

from math import inf

import pytest

from discoagent.core.entry import Kind
from discoagent.core.limits import FIRST_WAIT
from discoagent.datacenters import limits
from discoagent.datacenters.view import Condition
from discoagent.sim.datacenters.checks import CHANGE_WITHIN, RECOVERY
from discoagent.sim.datacenters.profile import Busy, WanProfile
from discoagent.sim.datacenters.world import Datacenters

pytestmark = pytest.mark.thorough

LARGE = 350_000  # bytes, as 2,000 instances have
PAIRS = 4  # of gateways
STEP = 0.01


class Story:
    """A client of east/a watches the small service `web` of west, which also has `api`."""

    def __init__(self, round_trip=0.08, rate=1e6, size=LARGE, **changes):
        latency = round_trip / 2, round_trip / 2
        wan = WanProfile(thorough=False, latency=latency, bits_per_second=rate, **changes)
        self.world = world = Datacenters(1, wan)
        self.east, self.west = world.sites["east"], world.sites["west"]
        self.link = world.bottlenecks["west", "east"]
        world.start()
        self.west.register("a", "web", "w1")
        self.west.register_bulk("b", "api", size)
        self.small = self.east.watch("a", "west", "web")
        world.run(RECOVERY + 3)

    def query(self, name="api", node="b"):
        """Wait as a query does; return the number of instances or None, and the seconds."""
        agent, began = self.east.agents[node], self.world.now
        federation = agent.federation
        watch = self.east.watch(node, "west", name)
        self.world.run(STEP)
        view = watch.view
        while view.condition(agent.clock()) is Condition.LOADING or federation.is_fetching(
            view, agent.clock()
        ):
            assert self.world.now - began < 60
            self.world.run(STEP)
        fresh = view.condition(agent.clock()) is Condition.FRESH
        return view.size if fresh else None, self.world.now - began

    def copies_sent(self, name="api"):
        """Let all gateways fetch a large service; return how often it crossed for each pair."""
        before, watch = self.link.bytes, self.east.watch("b", "west", name)
        self.world.until(lambda: len(watch.shown) == 350, 60)
        self.world.run(10)
        return (self.link.bytes - before) / (PAIRS * LARGE)

    def cut(self):
        for link in self.world.links:
            link.cut(100)


@pytest.mark.release_only
@pytest.mark.parametrize(("round_trip", "rate"), [(0.08, 1e6), (0.6, 1e6), (1.4, 2e6)])
def test_a_large_transfer_leaves_other_views_fresh(round_trip, rate):
    """The world's checks fail if `web` is stale."""
    assert Story(round_trip, rate).copies_sent() < 1.15


@pytest.mark.release_only
def test_a_link_that_was_wide_a_moment_ago():
    story = Story(rate=inf)
    story.west.register_bulk("a", "api2", LARGE)
    story.world.run(1)
    assert story.query()[0] == 350
    story.link.bits_per_second = 1e6

    assert story.copies_sent("api2") < 1.15


def test_a_repeated_ask_repeats_no_page():
    story = Story()
    for link in story.world.links:
        story.world.at(1, lambda link=link: link.clog(3 * limits.ASK_AGAIN))

    assert story.copies_sent() < 1.15


def test_asks_for_other_names_repeat_no_page():
    story = Story()
    for number in range(10):
        story.world.at(number / 4, lambda it=number: story.east.watch("a", "west", f"new{it}"))

    assert story.copies_sent() < 1.15


def test_a_series_of_new_views_does_not_flood_the_link():
    """Each Ask with a new view repeats all others. The world's checks fail if `web` is stale."""
    story = Story(rate=256e3, size=1_000)
    watches = []
    for number in range(120):
        watches.append(story.east.watch("a", "west", f"new{number}"))
        story.world.run(0.02)
    story.world.run(FIRST_WAIT)

    now = story.east.agents["a"].clock()
    assert {it.view.condition(now) for it in watches} == {Condition.FRESH}


@pytest.mark.parametrize(
    ("round_trip", "size", "round_trips"), [(0.08, 25_000, 1), (1.4, 5_000, 1), (1.2, LARGE, 6)]
)
def test_the_round_trips_of_a_first_query(round_trip, size, round_trips):
    found, seconds = Story(round_trip, inf, size).query()

    assert found == size // 1_000
    assert seconds < (round_trips + 0.5) * round_trip


@pytest.mark.release_only
@pytest.mark.parametrize("round_trip", [0.08, 1.4])
def test_a_query_waits_while_pages_arrive_at_its_gateway(round_trip):
    assert Story(round_trip).query()[0] == 350


def test_a_query_makes_progress_beside_a_smaller_transfer():
    story = Story()
    story.west.register_bulk("a", "api2", 300_000)
    story.world.run(1)
    story.east.watch("a", "west", "api2")

    assert story.query()[0] == 350


def test_a_gateway_without_its_mesh_does_not_win_by_its_short_answer():
    story = Story()
    story.west.cut_off("g1", 60, [("g1", "b"), ("b", "g1"), ("a", "g1"), ("g2", "g1")])
    story.world.run(10)

    assert story.query()[0] == 350


def test_a_cut_fails_a_query_early():
    story = Story()
    story.cut()

    assert story.query() == (None, pytest.approx(FIRST_WAIT, abs=2 * STEP))


def test_a_cut_during_a_transfer_ends_the_wait():
    story = Story()
    story.world.at(3, story.cut)
    found, seconds = story.query()

    assert found is None
    assert 3 < seconds < 3 + limits.PAGE_WAIT + 0.1


def test_gateways_that_have_just_restarted_fail_a_query_early():
    """They send pages, but without a date: they wait for their former peers."""
    story = Story(size=0)
    story.west.register_bulk("g1", "api", LARGE)
    story.world.run(1)
    for node in story.west.names:
        story.west.crash(node)
    for node in ("g1", "g2"):
        story.west.start(node)
    story.world.run(1)

    assert story.query() == (None, pytest.approx(FIRST_WAIT, abs=2 * STEP))
    assert any(it.in_transfer for it in story.east.agents["g1"].federation.gateway.importer.shelf)


# ---- more busy views than a window holds


class Overloaded(Story):
    """east/a also watches names on west/a, whose changes need several times the link.

    A single pair of gateways has the rate that each of four has on 1 Mbit/s.
    """

    def __init__(self, kind=Kind.SERVICE, names=40, size=4_000, large=0):
        super().__init__(rate=250_000, size=large, gateways=("g1",), busy=Busy(kind, names, size))
        self.busy = [self.east.watch("a", "west", it, kind) for it in self.west.keep_busy("a", inf)]
        self.world.run(8)


@pytest.mark.release_only
@pytest.mark.parametrize("busy", [Kind.SERVICE, Kind.PRESENCE], ids=lambda it: it.name)
def test_quiet_views_stay_fresh_beside_busy_ones(busy):
    """They are on the busy node, so their positions move. The world's checks fail if stale."""
    story = Overloaded(busy)
    quiet = {it: story.east.watch("a", "west", "api2", it) for it in (Kind.SERVICE, Kind.PRESENCE)}
    for number in range(1, 5):
        for kind in quiet:  # only beside busy views of its own kind does a large change wait
            size = 100 if kind is busy else 3_000
            story.west.register("a", "api2", f"new{number}", kind=kind, owner="o" * size)
        story.world.run(2 * CHANGE_WITHIN if number == 1 else CHANGE_WITHIN)
        assert [len(it.rows) for it in quiet.values()] == [number, number]

    now = story.east.agents["a"].clock()
    assert Condition.STALE in {it.view.condition(now) for it in story.busy}


def test_a_first_query_waits_behind_other_new_views():
    """Smaller ones come first, and take longer than `FIRST_WAIT`."""
    story = Overloaded()
    for number in range(8):
        story.west.register_bulk("b", f"api{number}", 3_000)
    story.west.register_bulk("b", "api", 4_000)
    story.world.run(0.5)
    for number in range(8):
        story.east.watch("b", "west", f"api{number}").busy = True  # so they may be late
    found, seconds = story.query()

    assert found == 4
    assert seconds > FIRST_WAIT


def test_a_burst_of_new_views_does_not_flood_the_link():
    """Each new view causes an Ask at once. The world's checks fail if `web` becomes stale."""
    story = Overloaded()
    for number in range(30):
        story.east.watch("b", "west", f"api{number}").busy = True  # so they may be late
        story.world.run(0.02)
    story.world.run(10)

    assert story.query("web")[0] == 1


def test_a_large_transfer_ends_beside_busy_views():
    assert Overloaded(large=80_000).query()[0] == 80


def test_busy_views_of_two_pages_all_get_their_turn(monkeypatch):
    """A round of single pages would take longer than a transfer lives."""
    monkeypatch.setattr(limits, "TRANSFER_LIFE", 1.5)
    story = Overloaded(Kind.PRESENCE, names=30, size=8_000)
    began = story.east.agents["a"].clock()

    story.world.until(lambda: all(it.view.date > began for it in story.busy), 20)
