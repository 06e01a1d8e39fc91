"""Stories of several datacenters. The numbers are the rules of `datacenters/README.md`."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from math import inf

import pytest

from discoagent.core.entry import Kind
from discoagent.datacenters import limits
from discoagent.datacenters.exporter import CLOCK_HOLD
from discoagent.datacenters.messages import State
from discoagent.datacenters.table import Table
from discoagent.datacenters.view import Condition
from discoagent.sim import Profile, Restore
from discoagent.sim.datacenters.checks import RECOVERY
from discoagent.sim.datacenters.profile import WanProfile
from discoagent.sim.datacenters.site import Site
from discoagent.sim.datacenters.watch import Watch
from discoagent.sim.datacenters.world import Datacenters
from discoagent.sim.profile import BRISK, changed
from discoagent.sim.timeline import event_in_words
from tests.sim.worlds import ALWAYS, Interference, is_push

pytestmark = pytest.mark.thorough

BOTH = ["web/w1@a", "web/w2@b"]


def two(**changes) -> tuple[Datacenters, Site, Site, Watch]:
    """Return a world, east, west, and a watch at east/a of the two instances of web in west."""
    world = Datacenters(1, replace(WanProfile(thorough=False), **changes))
    east, west = world.sites["east"], world.sites["west"]
    world.start()
    west.register("a", "web", "w1")
    west.register("b", "web", "w2")
    watch = east.watch("a", "west", "web")
    world.run(RECOVERY)
    assert watch.shown == BOTH
    watch.events.clear()
    return world, east, west, watch


def told(watch: Watch) -> list[str]:
    return list(map(event_in_words, watch.events))


def is_fresh(world: Datacenters, watch: Watch) -> bool:
    return watch.view is not None and watch.view.condition(world.now) is Condition.FRESH


def links_of(world: Datacenters, *gateways: str) -> list:
    """Return the links that have all these ends, such as `east/g1`; without any, all links."""
    return [it for it in world.links if {str(it.reader), str(it.source)} >= set(gateways)]


def cut(world: Datacenters, seconds: float, *gateways: str) -> None:
    for link in links_of(world, *gateways):
        link.cut(seconds)


def lag(world: Datacenters, by: float, *gateways: str) -> None:
    for link in links_of(world, *gateways):
        link.lag(20, by)


# ---- one faulty gateway

FAULTS: dict[str, Callable[[Datacenters, Site], None]] = {
    "crashes": lambda _, site: site.crash("g1"),
    "pauses": lambda _, site: site.pause("g1", 8),
    "lags": lambda _, site: site.lag("g1", 8, by=2),
    "loses its mesh": lambda _, site: site.cut_off("g1", 8),
    "loses the WAN": lambda world, site: cut(world, 8, f"{site.name}/g1"),
}


@pytest.mark.release_only
@pytest.mark.parametrize("fault", FAULTS)
def test_a_faulty_gateway_on_each_side(fault: str) -> None:
    """Rules 1 and 4: no event, and no delay."""
    world, east, west, watch = two()
    FAULTS[fault](world, east)
    FAULTS[fault](world, west)
    for number in range(6):
        west.register("a", "web", f"new{number}")
        world.run(0.1)
        assert f"web/new{number}@a" in watch.shown
        world.run(2)

    assert len(watch.events) == 6


def test_a_gateway_without_its_mesh_removes_nothing() -> None:
    """Rule 4: it reports each node as gone."""
    world, _, west, watch = two()
    west.cut_off("g1", 8)
    world.settle()

    assert told(watch) == []


def test_an_instance_that_only_a_failing_gateway_has() -> None:
    """Rules 4 and 5: it is hidden with that gateway, and returns once the other has it steady.

    A paused gateway in east delays the removal until the healthy one in west has the instance.
    """
    world, east, west, watch = two()
    west.cut_off("g1", 3.5)
    west.register("g1", "web", "w3")
    world.run(0.2)
    cut(world, 20, "west/g1")
    world.run(2.3)
    east.pause("g1", 8)
    world.until(lambda: "web/w3@g1" in west.shown("g2"), within=3)
    assert "web/w3@g1" in watch.shown
    world.until(lambda: len(watch.events) == 3, within=RECOVERY)
    world.settle()

    added = "+ web/w3@g1 registered"
    assert told(watch) == [added, "- web/w3@g1 unknown", added]


def test_the_clients_of_a_gateway_outlive_its_wan() -> None:
    """They are served by the other gateway, too."""
    world, east, west, _ = two()
    watch = east.watch("g1", "west", "web")
    cut(world, 10, "east/g1")
    world.run(6)
    west.withdraw("a", "web", "w1")
    world.run(0.1)

    assert watch.shown == ["web/w2@b"]


def test_a_slow_answer_is_an_old_one() -> None:
    """Rule 2: answers keep arriving, each six seconds after its question."""
    world, _, _, watch = two()
    lag(world, 3)
    world.run(5)
    for _ in range(20):
        world.run(0.5)
        assert not is_fresh(world, watch)


# ---- positions


def test_a_lagging_gateway_brings_nothing_back() -> None:
    """Rule 3: it is the only source left, and still has the former version."""
    world, east, west, watch = two()
    lag(world, 1.0, "east/g1")
    west.update("a", "web", "w1")
    world.run(0.1)
    east.leave("g2")
    world.run(5)

    assert told(watch) == ["~ web/w1@a updated"]


def test_an_empty_slice_is_remembered() -> None:
    """Rule 3: the lagging gateway tells of an instance after its end."""
    world, _, west, watch = two()
    lag(world, 1.0, "east/g1")
    west.register("g2", "web", "brief")
    world.run(0.2)
    west.withdraw("g2", "web", "brief")
    world.run(5)

    assert told(watch) == ["+ web/brief@g2 registered", "- web/brief@g2 deregistered"]


def test_a_gateway_that_skipped_the_life_of_an_instance() -> None:
    """Rule 8: only its position shows the end of what the other gateway has told."""
    world, _, west, watch = two()
    Interference(west).keep("a", "g1", is_push, ALWAYS)
    west.register("a", "web", "brief")
    world.run(0.05)
    west.crash("g2")
    west.withdraw("a", "web", "brief")
    world.run(4)

    assert told(watch) == ["+ web/brief@a registered", "- web/brief@a unknown"]


def test_changes_that_are_not_exported_cross_the_wan_rarely() -> None:
    """Rule 8: they move only the clock, and the last one still arrives."""
    world, _, west, watch = two()
    gateway = west.agents["g1"]
    before = gateway.sent["changes"]
    for _ in range(20):
        west.register("a", "db", "d1")
        world.run(1)
    world.run(CLOCK_HOLD + 1)

    assert gateway.sent["changes"] - before == 2 * (1 + 20 / CLOCK_HOLD)  # to two gateways
    assert watch.view.slices["web", "a"].position[1] == west.agents["a"].life.clock


def test_only_the_clock_is_held_back() -> None:
    """Rule 8: an entry, a state and an incarnation each arrive while a clock would wait."""
    world, _, west, watch = two()
    shown = watch.view.slices["web", "a"]
    west.register("a", "db", "d1")
    world.until(lambda: shown.position[1] == west.agents["a"].life.clock, within=1.5)
    west.register("a", "web", "w3")
    world.until(lambda: "web/w3@a" in watch.shown, within=0.1)
    incarnation = shown.position[0]
    west.stop("a")
    west.start("a")

    world.until(lambda: shown.position[0] > incarnation, within=2.5)
    west.register("a", "db", "d2")
    world.run(0.5)
    west.pause("a", 10)
    world.until(lambda: shown.state is State.DOUBTFUL, within=4)


def test_ticks_do_not_repeat_the_slices_of_a_new_view(monkeypatch) -> None:
    """With those of a whole datacenter, one tick would stall the gateway."""
    world, east, west, _ = two()
    west.register("g2", "api", "a1")
    world.run(RECOVERY)
    described, describe = [], Table.describe

    def noting(table, key, *rest):
        if table.key.name == "api":
            described.append(table)
        describe(table, key, *rest)

    monkeypatch.setattr(Table, "describe", noting)
    watch = east.watch("a", "west", "api")
    world.run(2)

    assert watch.shown == ["api/a1@g2"]
    exported = [*west.agents["g1"].federation.gateway.exporter.shelf]
    assert len([it for it in described if it in exported]) == 1


def test_an_empty_copy_keeps_no_slice_visible() -> None:
    """Rule 4: a gateway does not update an empty slice, so it never reports that node as gone."""
    world, _, west, watch = two()
    west.withdraw("a", "web", "w1")
    world.run(1)
    west.cut_off("g1", 20)
    west.register("a", "web", "w3")
    world.run(0.1)
    west.power_off("a")

    world.until(lambda: watch.shown == ["web/w2@b"], within=6)


def test_a_mesh_that_is_rebuilt_with_lower_incarnations() -> None:
    """Rule 3: its hosts lost their disks, and their clocks were set back."""
    world, _, west, watch = two()
    for name in west.names:
        west.power_off(name)
    for name in west.names:
        west.start(name, restore=Restore.REBOOT, clock_back=3_600)
    west.register("a", "web", "w3")
    for gateway in west.gateways:  # the usual promises do not hold
        gateway.troubled_until = inf

    with changed(((limits, "OUTDATED", 2),)):
        world.until(lambda: watch.shown == ["web/w3@a"], within=20)


# ---- restarts of the owner's agent


def test_half_a_handover_replaces_nothing() -> None:
    """Rule 6: a gateway that has just started knows only the instances that are back so far."""
    world, _, west, watch = two()
    for number in range(6):
        west.register("a", "web", f"more{number}")
    world.run(1)
    watch.events.clear()
    for name in ("a", "g1"):
        west.crash(name)
    west.start("a", restore=Restore.NOTHING, back_within=2.8)
    world.run(0.1)
    west.start("g1")
    world.settle()

    assert told(watch) == []


def test_an_owner_in_a_crash_loop() -> None:
    """Rule 6: it never settles, but an instance that has ended goes after `restart_grace`."""
    world, _, west, watch = two(mesh=Profile(timing=BRISK))
    west.register("a", "web", "ends")
    world.run(1)
    west.crash("a")
    west.withdraw("a", "web", "ends")
    for _ in range(int(BRISK.restart_grace) + 2):
        west.start("a", restore=Restore.PART)
        world.run(1)
        west.crash("a")

    assert watch.shown == BOTH


# ---- dead hosts


def test_a_host_dies_and_returns() -> None:
    world, _, west, watch = two()
    west.power_off("a")
    world.until(lambda: watch.shown == ["web/w2@b"], within=5)
    west.start("a", restore=Restore.REBOOT)
    west.register("a", "web", "w3")
    world.settle()

    assert told(watch) == ["- web/w1@a node-down", "+ web/w3@a registered"]


@pytest.mark.release_only
@pytest.mark.parametrize("fault", ["pause", "hold_up"])
def test_queued_heartbeats_bring_no_dead_host_back(fault: str) -> None:
    """Rule 5: a gateway reads them after the other one has reported the death."""
    world, _, west, watch = two()
    getattr(west, fault)("g1", 10)
    world.run(3)
    west.power_off("a")
    world.settle()

    assert told(watch) == ["- web/w1@a node-down"]


def test_an_old_state_in_a_new_answer() -> None:
    """Rule 5: east/g1 has its date from west/g2, and a dead host as steady from west/g1."""
    world, east, west, watch = two(stale_after=12)
    cut(world, 30, "east/g2", "west/g1")
    world.run(13)
    cut(world, 17, "east/g1", "west/g1")
    east.cut_off("g1", 7)
    west.power_off("a")
    world.run(15)

    assert told(watch) == ["- web/w1@a node-down"]


# ---- gateways that may be behind their mesh


def test_an_isolated_gateway_keeps_no_dead_host_visible() -> None:
    """Rule 7: it takes no node down for `isolation_grace`."""
    world, _, west, watch = two(agents=("a", "b", "c"))
    west.cut_off("g1", 30)
    west.power_off("a")

    world.until(lambda: watch.shown == ["web/w2@b"], within=10)


def test_a_gateway_that_is_not_ready_removes_nothing() -> None:
    """Rule 7: it is the only one, and knows no other node yet."""
    world, _, west, watch = two()
    west.crash("g1")
    west.crash("g2")
    world.run(6)
    west.hold_up("g1", 1.9)
    west.start("g1")
    for link in links_of(world, "west/g1"):
        link.connect()
    world.settle()

    assert told(watch) == []


def restart_all(site: Site, **delays: float) -> None:
    """Stop all agents, and start those again that have a delay."""
    for name in site.names:
        site.stop(name)
    for name, delay in delays.items():
        site.at(delay, partial(site.start, name))


@pytest.mark.parametrize("delay", [4, 13])
def test_all_agents_of_a_site_restart_together(delay: float) -> None:
    """Rule 7: nobody has the entries of the hosts that come later."""
    world, _, west, watch = two()
    restart_all(west, g1=0.5, g2=1, a=2, b=delay)
    world.run(delay + 1)
    world.settle()

    assert told(watch) == []


@pytest.mark.parametrize(("is_up", "within"), [(False, 7), (True, 17)])
def test_a_host_that_does_not_return_with_its_site(is_up: bool, within: float) -> None:
    world, _, west, watch = two()
    restart_all(west, g1=0.5, g2=0.5, a=2)
    west.hosts["b"].dark = not is_up

    world.until(lambda: watch.shown == ["web/w1@a"], within=within)
    assert len(watch.events) == 1


def test_a_gateway_catches_up_before_it_is_fresh() -> None:
    """Rule 7: it is the only one, and has paused for so long that its peers gave it up."""
    world, _, west, watch = two(mesh=Profile(timing=BRISK, latency=(0.05, 0.1)))
    west.leave("g2")
    world.run(6)
    west.pause("g1", 15)
    world.run(14)
    west.withdraw("a", "web", "w1")
    world.until(lambda: is_fresh(world, watch), within=10)

    assert watch.shown == ["web/w2@b"]


# ---- the beginning and the end of a cut


def test_a_new_view_waits_for_the_slower_source() -> None:
    """Rule 9: the quicker one has lost its mesh."""
    world, east, west, _ = two()
    west.cut_off("g1", 20)
    lag(world, 0.05, "west/g2")
    world.run(6)
    watch = east.watch("b", "west")
    world.until(lambda: watch.live, within=1)

    assert watch.shown == BOTH


def test_a_stale_view_waits_for_the_slower_source() -> None:
    """Rule 9: the link to the gateway that has lost its mesh returns first."""
    world, _, west, watch = two()
    west.cut_off("g1", 20)
    world.run(6)
    for link in world.links:
        link.clog(6 if link.source.host.name == "g1" else 6.5)
    world.run(8)

    assert told(watch) == []


@pytest.mark.parametrize("early", [0.3, 0.6])
def test_waiting_for_the_slower_source_hides_no_view(early: float) -> None:
    """Rule 9: one gateway answers again just before `hide_after`, and the other stays silent."""
    world, _, _, watch = two(hide_after=8)
    assert watch.view is not None
    cut(world, 20, "east/g2")
    cut(world, 3, "east/g1")
    world.run(2)
    for link in links_of(world, "east/g1"):
        link.clog(watch.view.date + 8 - early - world.now)
    world.run(8)

    assert told(watch) == []
    assert is_fresh(world, watch)


def test_sources_that_fall_silent_together_end_together() -> None:
    """Rule 9: the last answer before the cut is from the gateway that has lost its mesh."""
    world, _, west, watch = two()
    west.cut_off("g1", 20)
    world.run(6)
    cut(world, 10, "west/g2")
    world.run(1)
    cut(world, 9, "west/g1")
    world.run(8)

    assert told(watch) == []


def test_a_short_cut_causes_only_the_differences() -> None:
    world, _, west, watch = two()
    cut(world, 10)
    west.withdraw("a", "web", "w1")
    assert world.until(lambda: not is_fresh(world, watch), within=4.3) > 2
    world.settle()

    assert told(watch) == ["- web/w1@a deregistered"]


def test_a_hidden_view_returns_as_a_whole() -> None:
    """Rule 10: the WAN heals just after the hiding, before any node can be steady again."""
    world, _, _, watch = two(hide_after=8)
    for link in world.links:
        link.clog(8.3)
    world.until(lambda: not watch.rows, within=8.3)
    world.until(lambda: is_fresh(world, watch), within=5)

    assert sorted(told(watch)) == [
        f"{sign} {it} {cause}"
        for sign, cause in (("+", "dc-returned"), ("-", "dc-unreachable"))
        for it in BOTH
    ]


def test_a_node_that_is_steady_later_than_its_view_returns_with_the_same_cause() -> None:
    """Rule 10: its heartbeats are late just when the WAN heals."""
    world, _, west, watch = two(hide_after=8)
    cut(world, 12)
    world.run(10)
    watch.events.clear()
    west.hold_up("b", 2.5)
    world.until(lambda: is_fresh(world, watch), within=5)
    assert watch.shown == ["web/w1@a"]
    world.settle()

    assert told(watch) == [f"+ {it} dc-returned" for it in BOTH]


def test_the_watcher_s_agent_restarts_during_a_cut() -> None:
    """Its view begins with the gateways' stale copies, and is hidden as late as without it."""
    world, east, _, watch = two(hide_after=25)
    cut(world, 40)
    world.run(5)
    east.crash("a")
    east.start("a")
    world.run(17)
    assert told(watch) == []

    world.until(lambda: not watch.rows, within=3.5)


def test_a_restarted_agent_does_not_believe_a_source_far_behind() -> None:
    """Rule 9. It has forgotten that `b` has left, and that gateway has not heard of it."""
    world, east, west, watch = two(stale_after=8)
    cut(world, 20, "east/g1")
    world.run(1)
    west.leave("b")
    world.run(4.5)
    east.crash("a")

    east.start("a")
    world.run(1)

    assert watch.shown == ["web/w1@a"]


def after_a_restart_of_the_gateways(world: Datacenters, east: Site) -> list[str]:
    """Return what a new view shows, when the gateways of east have forgotten what they hid."""
    for gateway in ("g1", "g2"):
        east.crash(gateway)
        east.start(gateway)
    watch = east.watch("b", "west", "web")
    world.until(lambda: watch.live, within=3)
    return watch.shown


def test_a_new_view_does_not_believe_a_source_that_missed_a_leave() -> None:
    """Rule 5. Both are fresh, and the one that lacks the last steps of `b` has its entries."""
    world, east, west, _ = two()
    west.cut_off("g1", 8)
    west.update("b", "web", "w2")
    world.run(0.1)
    west.leave("b")
    world.run(1.7)

    assert after_a_restart_of_the_gateways(world, east) == ["web/w1@a"]


def test_a_new_view_shows_a_restarting_node_that_one_source_has_lost() -> None:
    """Rule 5. Its position in the handover is lower than the lost one, but not older."""
    world, east, west, _ = two()
    west.cut_off("g1", 20)
    world.run(6)
    west.crash("a")
    west.start("a", restore=Restore.NOTHING, back_within=2.8)

    assert after_a_restart_of_the_gateways(world, east) == BOTH


# ---- what crosses


def test_only_exports_cross_and_no_import() -> None:
    """East reads west, which reads north. All three have a node `a`."""
    reads = ("east", "west"), ("west", "north")
    world, east, west, _ = two(reads=reads, agents=("a", "b", "c"), thorough=True)
    world.sites["north"].register("a", "web", "n1")
    west.register("c", "api-v2", "x")
    west.register("a", "db", "secret")
    west.register("a", "web", "room", kind=Kind.PRESENCE)
    services, topics = east.watch("b", "west"), east.watch("b", "west", kind=Kind.PRESENCE)
    of_north = west.watch("g1", "north")
    world.settle()

    assert services.shown == ["api-v2/x@c", *BOTH]
    assert (topics.shown, of_north.shown) == (["web/room@a"], ["web/n1@a"])


def test_a_name_is_unexported_and_exported_again() -> None:
    world, _, west, watch = two()
    west.export("api")
    world.run(1)
    assert told(watch) == [f"- {it} unexported" for it in BOTH]

    west.export("web")
    world.until(lambda: watch.shown == BOTH, within=4)


def test_local_events_are_the_same_without_gateways() -> None:
    def local_events(*, gateways: bool) -> list[list[str]]:
        world = Datacenters(1, WanProfile(reads=(("east", "west"), ("west", "east"))))
        for agent in world.agents:
            agent.role = agent.role if gateways else None
        world.start()
        for here, there in world.wan.reads if gateways else ():
            world.sites[here].watch("a", there)
        for act in (
            lambda site: site.register("b", "web", site.name),
            lambda site: site.register("g1", "web", "on-a-gateway"),
            lambda site: site.power_off("g1"),
            lambda site: site.leave("b"),
        ):
            for site in world.sites.values():
                act(site)
            world.run(5)
        return [list(map(event_in_words, agent.observer.events)) for agent in world.agents]

    events = local_events(gateways=True)

    assert events == local_events(gateways=False)
    assert max(map(len, events)) == 4


def test_the_only_gateway_leaves_and_returns() -> None:
    world, east, _, watch = two(gateways=("g1",))
    east.leave("g1")
    world.run(10)
    assert east.replica("a").gateways() == ["g1"]
    east.start("g1", restore=Restore.REBOOT)
    world.settle()

    assert told(watch) == []


# ---- unused views


def look_up(world: Datacenters, site: Site, node: str, name: str, kind: Kind) -> Watch:
    watch = site.watch(node, "west", name, kind)
    world.run(0.2)
    site.agents[node].unwatch(watch)
    return watch


def test_finished_lookups_of_topics_make_room_at_the_gateways(monkeypatch) -> None:
    monkeypatch.setattr(limits, "WANTS_MAX", 6)
    world, east, west, _ = two(hide_after=10.0)
    west.register("a", "api", "x")
    for number in range(6):
        west.register("a", f"api-{number}", "user", kind=Kind.PRESENCE)
        look_up(world, east, "ab"[number % 2], f"api-{number}", Kind.PRESENCE)
    world.run(10 + limits.SWEEP + 2)

    assert look_up(world, east, "a", "api", Kind.SERVICE).shown == ["api/x@a"]


@pytest.mark.parametrize(("kind", "every"), [(Kind.PRESENCE, 15), (Kind.SERVICE, 45)])
def test_a_name_that_is_read_now_and_then_outlasts_its_gateway(kind: Kind, every: int) -> None:
    world, east, west, _ = two(gateways=("g1",), hide_after=30.0)
    west.register("a", "api", "x", kind=kind)
    look_up(world, east, "a", "api", kind)
    world.run(every - 5)
    east.power_off("g1")
    world.run(5)

    assert look_up(world, east, "a", "api", kind).shown == ["api/x@a"]
