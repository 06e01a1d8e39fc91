"""Stories of restarts: the handover from one incarnation to the next."""

import pytest

from discoagent.core.effects import NodeState
from discoagent.sim import Knobs, Profile, Restore, World
from discoagent.sim.profile import SHORT_GRACE
from tests.sim.worlds import clock, state, three, told

pytestmark = pytest.mark.thorough


def numbers(world: World, names: str) -> list[int]:
    """Return how many events each of these agents has had."""
    return [len(world.events(name)) for name in names]


def test_two_peers_cut_off_from_a_restart() -> None:
    """They learn of its end and of its new incarnation from the third node alone, and show no
    difference.
    """
    world = three(names="abcd")
    world.partition({"b"}, {"c", "d"})
    world.run(1)
    before = numbers(world, "acd")
    world.crash("b")
    world.run(9)
    world.start("b")
    world.run(10)

    assert numbers(world, "acd") == before
    world.settle()
    assert numbers(world, "acd") == before


def test_fewer_entries_than_before() -> None:
    """Entries that ended while no agent was running are removed, and only these."""
    for restore in (Restore.STORE, Restore.NOTHING):
        world = three()
        world.register("b", "db", "dies")
        world.run(1)
        before = len(world.events("a"))
        world.crash("b")
        world.run(2)
        world.withdraw("b", "db", "dies", cause="exit")
        world.run(2)
        world.start("b", restore=restore)
        world.settle()

        assert [row[:2] for row in told(world, "a")[before:]] == [("removed", "dies@b")]


def test_other_entries_than_before() -> None:
    """A key that another process registered meanwhile is updated: it was never without an owner."""
    world = three()
    before = len(world.events("a"))
    world.crash("b")
    world.run(2)
    world.withdraw("b", "web", "b", cause="exit")
    world.start("b", restore=Restore.NOTHING)
    world.register("b", "web", "b")
    world.settle()

    assert told(world, "a")[before:] == [("updated", "b@b", "replaced")]


def test_a_crash_during_the_restart() -> None:
    """The second incarnation had restored one of three entries when it ended; the third has them
    all.
    """
    world = three()
    world.register("b", "db", "one")
    world.register("b", "db", "two")
    world.run(1)
    before = len(world.events("a"))
    world.crash("b")
    world.run(3)
    world.start("b", restore=Restore.NOTHING, back_within=2.0)
    held = world.hosts["b"]
    world.until(lambda: held.life is not None and held.life.clock > 1, within=3)
    world.run(0.05)
    world.crash("b")
    world.run(3)
    world.start("b")
    world.settle()

    assert len(world.events("a")) == before


def test_a_crash_loop_does_not_hold_dead_entries() -> None:
    """No incarnation runs until it is settled: there is one grace for all, from the first crash
    on.
    """
    world = three()
    grace = world.profile.timing.restart_grace
    world.crash("b")
    world.withdraw("b", "web", "b", cause="exit")
    began = world.now
    while world.now - began < grace + 2:
        world.start("b", restore=Restore.NOTHING)
        world.run(1.5)
        if world.now - began < grace - 1:
            assert "web/b@b" in world.shown("a")
        world.crash("b")
        world.run(0.5)

    assert "web/b@b" not in world.shown("a") + world.shown("c")
    world.start("b")
    world.settle()


def with_a_long_table() -> World:
    """Return a cluster in which a transfer of b's table takes longer than `restart_grace`."""
    one_by_one = Knobs(ring_steps=2, chunk_entries=1, chunks=1, chunk_bytes=200)
    profile = Profile(latency=(0.05, 0.1), knobs=one_by_one, timing=SHORT_GRACE)
    world = three(profile=profile)
    for number in range(38):
        world.register("b", "job", f"{number:02}")
    world.run(10)
    return world


def test_a_restart_with_a_long_table() -> None:
    """As long as pages arrive, the entries of the former incarnation stay."""
    world = with_a_long_table()
    before = numbers(world, "ac")
    world.crash("b")
    world.run(1)
    world.start("b")
    world.until(lambda: clock(world, "a", "b") == 0, within=2)
    took = world.until(lambda: clock(world, "a", "b") > 0, within=20)
    world.settle()

    assert took > SHORT_GRACE.restart_grace
    assert numbers(world, "ac") == before


def test_a_crash_loop_with_a_long_table() -> None:
    """No incarnation lasts until its table has arrived: pages do not extend the grace for ever."""
    world = with_a_long_table()
    world.crash("b")
    world.withdraw("b", "web", "b", cause="exit")
    for _ in range(5):
        world.start("b")
        world.run(2.5)
        world.crash("b")
        world.run(0.5)

    assert "web/b@b" not in world.shown("a") + world.shown("c")
    world.start("b")
    world.settle()


def test_a_clock_set_back() -> None:
    """The cluster notifies it of its later incarnation; it takes a higher one, and no watcher gets
    an event.
    """
    world = three()
    before = len(world.events("a"))
    later = world.replica("b").id.incarnation
    world.crash("b")
    world.run(2)
    world.start("b", restore=Restore.NOTHING, clock_back=3600.0)
    world.settle()

    assert world.replica("b").id.incarnation > later
    assert len(world.events("a")) == before


def test_two_clocks_set_back() -> None:
    """Each has seen a later incarnation of the other; after the notices both take a higher one."""
    world = three()
    world.start("d")
    world.leave("a")
    world.stop("d")
    world.start("a")
    world.power_off("a")
    world.leave("b")
    world.start("a", clock_back=5.0)
    world.start("d", restore=Restore.REBOOT, clock_back=5.0)
    world.power_off("c")
    world.settle()

    assert world.replica("a").ready
    assert world.replica("d").ready


def test_a_reboot_ends_what_ran_before() -> None:
    """At once, not after the grace; and what starts then is new."""
    world = three()
    world.power_off("b")
    world.run(2)
    world.start("b", restore=Restore.REBOOT)
    world.register("b", "db", "fresh")
    world.run(2.5)

    assert "web/b@b" not in world.shown("a")
    assert "db/fresh@b" in world.shown("a")
    world.settle()


def test_a_grace_period_that_ends_during_a_first_sync():
    """The seed lists a stopped peer, and then no longer serves it. The newcomer does not wait."""
    world = three(profile=Profile(latency=(0.1, 0.1)), names="abx")
    world.stop("x")
    world.run(world.profile.timing.restart_grace - 0.05)

    world.start("n", seeds=("a",))
    world.until(lambda: world.replica("n").ready, within=1)

    assert state(world, "n", "x") is NodeState.RESTARTING
    assert world.shown("n") == ["web/a@a", "web/b@b"]


def test_a_first_sync_includes_a_stopped_peer_within_its_grace_period():
    world = three(profile=Profile(latency=(0.1, 0.1)), names="abx")
    world.stop("x")
    world.run(5)

    world.start("n", seeds=("a",))
    world.until(lambda: world.replica("n").ready, within=1)

    assert world.shown("n") == ["web/a@a", "web/b@b", "web/x@x"]
