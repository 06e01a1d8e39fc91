"""Stories of silence: nodes that are down or only seem so, and a cluster at rest."""

from functools import partial
from itertools import product
from statistics import mean

import pytest

from discoagent.core.effects import NodeState
from discoagent.core.messages import Farewell, Probe
from discoagent.core.timing import TICK, Timing
from discoagent.sim import Knobs, Profile, World
from discoagent.sim.model import members_of
from discoagent.sim.network import Channel
from tests.sim.worlds import (
    ALWAYS,
    Interference,
    everywhere,
    is_chunk,
    is_heartbeat,
    is_push,
    is_tale,
    many,
    no_event_within,
    state,
    three,
    told,
)

pytestmark = pytest.mark.thorough

FORGETFUL = Timing(restart_grace=6.0, forget_after=12.0)


def test_a_newcomer_beside_a_node_that_is_down() -> None:
    """It never met that node, and no peer reports it: sixty seconds without a message but
    heartbeats.
    """
    world = three()
    world.power_off("c")
    world.run(6)
    world.start("d")
    world.run(2)

    assert state(world, "d", "c") is None
    world.quiet(60)


def test_a_line_of_four() -> None:
    """Each reaches its neighbours only: no node is down, and all entries are everywhere."""
    world = three(names="abcd")
    before = {name: len(world.events(name)) for name in "abcd"}
    for one, other in ("ac", "ad", "bd"):
        world.cut(one, other)
        world.cut(other, one)
    world.run(60)
    assert {name: len(world.events(name)) for name in "abcd"} == before

    world.register("a", "db", "far")
    took = world.until(lambda: "db/far@a" in world.shown("d"), within=5)

    assert took < 5
    world.settle()


def test_a_host_dies_while_answers_are_slow() -> None:
    """All peers ask all, and answers take long: reports must not revive the node."""
    for slow in (0.2, 0.45, 1.0):
        world = three(2, Profile(latency=(slow / 2, slow)), names="abcde")
        last = members_of(world.replica("e")).beat
        world.power_off("e")
        world.run(8)

        assert (
            max(members_of(world.replica(name)).peers["e"].liveness.beat for name in "abcd") <= last
        )
        assert all("web/e@e" not in world.shown(name) for name in "abcd")


def test_calm_ticks_do_not_delay_a_verdict() -> None:
    """Each peer reads the last heartbeat at another time. Witnesses report the earliest one."""
    delays = []
    for seed in range(8):
        world = World(seed)
        for name in "abcde":
            world.start(name)
            world.run(world.random.random())
        world.run(5)
        beat = members_of(world.replica("e")).beat
        while members_of(world.replica("e")).beat == beat:
            world.run(0.01)
        world.power_off("e")
        due = world.now + world.profile.timing.down_after
        world.run(due - world.now - 0.02)
        assert {state(world, name, "e") for name in "abcd"} == {NodeState.SUSPECT}
        while any(state(world, name, "e") is not NodeState.DOWN for name in "abcd"):
            world.run(0.01)
        delays.append(world.now - due)

    assert mean(delays) < TICK


def test_a_late_answer_does_not_use_up_a_heartbeat() -> None:
    """It reports a heartbeat that still waits here for its tick, and dates it seconds back."""
    world = three(profile=Profile(keys=False))
    rules, a = Interference(world), world.hosts["a"]
    question = rules.keep("a", "b", lambda message: isinstance(message, Probe))
    detector, peers = world.replica("a")._detector, members_of(world.replica("a")).peers
    world.replica("a").members(a.clock())
    a.done("asks b about c", [detector.prober._send(peers["b"], ("c",), a.clock())])
    world.run(2)
    heartbeats = rules.keep("c", "a", is_heartbeat, ALWAYS)
    at_b = members_of(world.replica("b")).peers["c"]
    while not heartbeats.met or at_b.liveness.beat < members_of(world.replica("c")).beat:
        world.run(0.01)
    rules.keep("a", "b", lambda message: isinstance(message, Probe), ALWAYS)
    rules.keep("a", "c", lambda message: isinstance(message, Probe), ALWAYS)
    question.release()
    world.run(0.02)
    assert peers["c"].liveness.beat > peers["c"].liveness.arrived_beat
    heartbeats.release()
    world.run(1.9)

    assert state(world, "a", "c") is NodeState.ALIVE


def test_an_agent_is_killed_and_its_host_dies_later() -> None:
    """While its port refuses it is held; once nothing answers, no longer than any dead host."""
    for later in (1.0, 5.0, 9.0):
        for parting in ("crash", "stop"):
            world = three()
            getattr(world, parting)("c")
            world.run(later)
            assert "web/c@c" in world.shown("a")
            world.hosts["c"].dark = True

            world.run(world.profile.timing.down_after + 1.5)
            assert "web/c@c" not in world.shown("a") + world.shown("b")


def test_a_refusal_overtakes_the_farewell_and_the_host_dies():
    world = three()
    Interference(world).delay("c", "a", lambda it: isinstance(it, Farewell), by=0.05)
    world.stop("c")
    world.run(0.1)
    assert world.replica("a").why("c", world.hosts["a"].clock()).evidence.farewell
    world.hosts["c"].dark = True

    world.run(3.5)
    assert world.replica("a").why("c", world.hosts["a"].clock()).due < 1
    world.until(lambda: "web/c@c" not in world.shown("a"), within=1.5)


def test_a_farewell_behind_a_wall() -> None:
    """No refusal was ever seen: the whole grace is given, and not more."""
    world = three()
    world.hosts["c"].dark = True
    world.stop("c")
    world.run(14)
    assert "web/c@c" in world.shown("a")
    world.run(2)

    assert "web/c@c" not in world.shown("a")


def test_an_old_report_revives_no_node() -> None:
    """z was paused while x died and was forgotten, and then reports a recent sign of it."""
    for seconds, keys in product((8.0, 20.0, 60.0), (True, False)):
        world = three(3, Profile(timing=FORGETFUL, keys=keys), names="abxz")
        world.run(1)
        world.pause("z", seconds)
        world.power_off("x")
        world.run(seconds - 0.5)
        assert "web/x@x" not in world.shown("a")
        before = len([row for row in told(world, "a") if row[1] == "x@x"])
        world.run(30)

        assert len([row for row in told(world, "a") if row[1] == "x@x"]) == before
        assert all("web/x@x" not in world.shown(name) for name in "abz")


@pytest.mark.release_only
def test_a_split_that_outlasts_forgetting() -> None:
    """Each side forgot the other; the same incarnations return, whichever peer reports them
    first.
    """
    for seed in range(6):
        world = three(seed, Profile(timing=FORGETFUL), names="abcd")
        world.partition({"a"}, {"b", "c", "d"})
        world.run(3)
        world.withdraw("a", "web", "a")
        world.register("a", "db", "new")
        world.run(25)
        assert state(world, "b", "a") is None
        world.heal()

        world.until(partial(everywhere, world, "bcd", "db/new@a"), within=15)
        world.settle()


@pytest.mark.release_only
def test_back_through_a_peer_that_is_behind() -> None:
    """An entry that ended before its node was forgotten stays ended, though a third node has not
    seen the end.
    """
    for seed in range(6):
        world = three(seed, Profile(timing=FORGETFUL), names="abcd")
        world.register("a", "db", "ends")
        world.run(1)
        world.partition({"a", "b"}, {"c"})  # c knows a through d alone, and gets no deltas
        world.withdraw("a", "db", "ends")
        world.run(0.05)
        assert "db/ends@a" not in world.shown("b")
        world.heal()
        world.partition({"b"}, {"a", "c", "d"})
        world.run(20)
        assert state(world, "b", "a") is None
        world.heal()
        world.settle()

        rows = [row for row in told(world, "b") if row[1] == "ends@a"]
        assert [row[0] for row in rows] == ["added", "removed"]


def test_back_through_a_peer_that_cannot_catch_up() -> None:
    """It is the only one that serves the chain for a while, and has what was seen to end."""
    world = three(7, Profile(timing=FORGETFUL))
    world.register("a", "db", "ends")
    world.run(1)
    net = Interference(world)
    for wanted in (is_push, is_chunk):
        net.keep("a", "c", wanted, times=ALWAYS)
    world.withdraw("a", "db", "ends")
    world.run(0.05)
    assert "db/ends@a" not in world.shown("b")
    assert "db/ends@a" in world.shown("c")
    world.partition({"b"}, {"a", "c"})
    world.run(20)
    assert state(world, "b", "a") is None
    net.keep("a", "b", is_chunk, times=ALWAYS)
    world.heal()
    world.run(15)
    assert state(world, "b", "a") is NodeState.ALIVE
    world.settle()

    rows = [row for row in told(world, "b") if row[1] == "ends@a"]
    assert [row[0] for row in rows] == ["added", "removed"]


@pytest.mark.release_only
def test_twelve_under_load() -> None:
    """Forty writes a second for a while: every change is pushed, and no exchange is needed."""
    names = "abcdefghijkl"
    world = three(4, names=names)
    for turn in range(280):
        world.register(names[turn % 12], "job", f"j{turn % 60}")
        world.run(0.025)
    world.run(2)

    assert world.sent.get("Digest", 0) == 0
    assert all(world.shown(name) == world.shown("a") for name in names)


def test_leaving_while_two_are_cut_off() -> None:
    """Nodes that missed the farewell learn of it from peers; late heartbeats change nothing."""
    world = three(6, Profile(late=True), names="abcd")
    world.partition({"b"}, {"c", "d"})
    world.run(2)
    world.leave("b")
    world.run(1)
    assert "web/b@b" not in world.shown("a")
    world.heal()
    world.run(8)

    for name in "acd":
        assert "web/b@b" not in world.shown(name)
        assert state(world, name, "b") is NodeState.LEFT
    world.settle()


def test_leaving_beside_an_agent_that_is_stopped() -> None:
    """It slept for twelve seconds, and learns of it when it goes on."""
    world = three()
    world.pause("c", 12)
    world.run(1)
    world.leave("b")
    world.run(12)

    assert state(world, "c", "b") is NodeState.LEFT
    assert [row for row in told(world, "c") if row[1] == "b@b"][-1] == (
        "removed",
        "b@b",
        "node-left",
    )
    world.settle()


@pytest.mark.release_only
def test_a_long_sleep() -> None:
    """Its own pause counts as no peer's silence, whether heartbeats wait for it or are lost."""
    for seconds in (2.0, 5.0, 15.0):
        for lost in (False, True):
            world = three(5, names="abcd")
            before = len(world.events("b"))
            net = Interference(world)
            world.pause("b", seconds)
            kept = int(seconds) if lost else 0
            rules = [net.keep(name, "b", is_heartbeat, times=kept) for name in "acd"]
            world.run(seconds + 0.5)
            assert all(bool(rule.met) is lost for rule in rules)
            world.pause("b", seconds / 2)
            world.run(seconds)

            assert len(world.events("b")) == before
            world.settle()


def test_an_answer_that_waited_during_a_pause() -> None:
    """z was cut off; it asks, is paused, and reads a report on x, which died meanwhile."""
    world = three(names="abxz")
    world.partition({"z"}, {"a", "b", "x"})
    world.run(20)
    assert world.shown("z") == ["web/z@z"]
    world.heal()
    world.partition({"z"}, {"x"})
    net = Interference(world)
    answers = [net.keep(name, "z", is_tale, times=ALWAYS) for name in "ab"]
    world.until(lambda: all(rule.met for rule in answers), within=5)
    world.pause("z", 8)
    world.power_off("x")
    world.run(7.9)
    for rule in answers:
        rule.times = 0
        rule.release()
    world.run(8)

    assert world.shown("z") == ["web/a@a", "web/b@b", "web/z@z"]
    assert [row[0] for row in told(world, "z") if row[1] == "x@x"] == ["added", "removed"]


@pytest.mark.release_only
@pytest.mark.parametrize("names", ["abc", "abcde"])
def test_a_blocked_heartbeat_socket(names: str) -> None:
    """A firewall closes its second port: it still answers questions, so no peer takes it for
    dead.
    """
    world = three(names=names)
    before = {name: len(world.events(name)) for name in names}
    world.network.lose = lambda source, _target, channel, _frame: (
        source == "a" and channel is Channel.PUBLISH
    )
    world.run(60)
    assert {name: len(world.events(name)) for name in names} == before
    assert state(world, "b", "a") is NodeState.ALIVE

    world.register("a", "db", "unheard")
    assert world.until(lambda: everywhere(world, names, "db/unheard@a"), within=3) < 3
    world.power_off("a")
    world.run(6)
    assert state(world, "b", "a") is NodeState.DOWN


def cut_off(world: World, one: str, first: int, number: int) -> None:
    """Cut one node off from `number` nodes whose names are neighbours."""
    for other in world.names[first : first + number]:
        world.cut(one, other)
        world.cut(other, one)


@pytest.mark.release_only
@pytest.mark.parametrize("unheard", [pytest.param(17, marks=pytest.mark.soak), 35])
def test_a_cut_shared_by_neighbours(unheard: int) -> None:
    """Of 37 nodes one is cut off from 17 that are named in a row, or from all but one."""
    world = many(37)
    cut_off(world, "n036", 0, unheard)

    no_event_within(world, 12)


def test_a_cut_from_peers_that_were_slow_just_before() -> None:
    """Their open ports explain the silence until the next dial fails, just before the verdict."""
    world = many(15)
    rack, lose = world.names[:6], world.network.lose
    world.network.lose = lambda source, target, channel, _frame: (
        source in rack and target == "n014" and channel is Channel.PUBLISH
    )
    world.run(4)
    world.network.lose = lose
    cut_off(world, "n014", 0, len(rack))

    no_event_within(world, 20)


@pytest.mark.release_only
def test_the_only_witness_is_found_once() -> None:
    """Of 25 nodes one receives the heartbeats. It is asked first, so that no suspicion recurs."""
    world = many(25)
    cut_off(world, "n024", 0, 23)
    no_event_within(world, 20)

    suspicions = 0
    for name in world.names[:23]:
        case = world.replica(name).why("n024", world.hosts[name].clock())
        assert case is not None
        suspicions += sum(change.after is NodeState.SUSPECT for change in case.changes)
    assert suspicions < 2 * 23


@pytest.mark.parametrize("witness", "bc")
def test_the_witness_is_cut_off_as_well(witness: str) -> None:
    """Agent a asks b and c about d. One of them loses its links to both: the other one knows."""
    world = three(names="abcd")
    world.partition({"a"}, {"d"})
    no_event_within(world, 6)
    world.partition({witness}, {"b", "c", "d"} - {witness})

    no_event_within(world, 20)


def test_more_silent_nodes_than_a_probe_names() -> None:
    """One node is cut off from ten of its 24 peers, and a probe names three."""
    world = many(25, profile=Profile(knobs=Knobs(probed=3)))
    cut_off(world, "n024", 0, 10)

    no_event_within(world, 12)


@pytest.mark.release_only
def test_a_rack_behind_a_firewall() -> None:
    """The heartbeats of 14 among 30 nodes are blocked: each of the 14 is asked in time.

    Without a grace, because their ports answer.
    """
    world = many(30, profile=Profile(timing=Timing(restart_grace=0)))
    rack = set(world.names[:14])
    world.network.lose = lambda source, _target, channel, _frame: (
        source in rack and channel is Channel.PUBLISH
    )

    no_event_within(world, 10)


@pytest.mark.parametrize(("end", "within"), [("power_off", 12), ("crash", 30)])
def test_an_agent_that_pauses_again_and_again(end: str, within: int) -> None:
    """It stands still for 1.1 s in each 4.5 s, and yet it removes a host or an agent that died."""
    world = three()
    getattr(world, end)("c")
    for _ in range(round(within / 4.5) + 1):
        world.run(3.4)
        world.pause("a", 1.1)
        world.run(1.1)

    assert world.shown("a") == ["web/a@a", "web/b@b"]
    world.settle()


def test_links_come_back_late_after_a_pause() -> None:
    """A host sleeps for 10 s, and its network is back 3 s after it."""
    for seed in range(8):
        world = three(seed, names="abcd")
        world.run(seed / 8)  # the last heartbeats are up to a second old
        before = len(world.events("b"))
        world.pause("b", 10)
        world.partition({"b"}, {"a", "c", "d"})
        world.run(13)
        world.heal()
        world.run(5)

        assert len(world.events("b")) == before


def test_an_old_report_after_a_pause() -> None:
    """Agent z was cut off when x died. It pauses, returns, and a reports a beat that z missed."""
    for keys in (True, False):
        world = three(1, Profile(keys=keys), names="abxz")
        world.partition({"z"}, {"a", "b", "x"})
        world.run(20)
        before = len(told(world, "z"))
        world.power_off("x")
        world.run(0.6)
        world.heal()
        world.pause("z", 2.1)
        world.run(10)

        assert sorted(row[1] for row in told(world, "z")[before:]) == ["a@a", "b@b"]
        world.settle()


def test_a_calm_agent_ticks_less_and_its_verdicts_are_on_time() -> None:
    """A node is down `down_after` after its last heartbeat was read, not at the next tick."""
    world = three()
    replica = world.replica("a")
    world.until(lambda: replica.deadline() > TICK, within=2)
    world.power_off("c")
    world.until(lambda: state(world, "a", "c") is NodeState.SUSPECT, within=3)
    assert replica.deadline() <= TICK
    world.until(lambda: state(world, "a", "c") is NodeState.DOWN, within=3)

    explanation = replica.why("c", world.hosts["a"].clock())
    assert explanation is not None
    assert explanation.changes[-1].evidence.silence == pytest.approx(4.0, abs=0.005)


def test_a_paused_peer_reports_no_node_that_has_been_gone_for_long() -> None:
    """It takes the node for restarting, but a newcomer does not accept that."""
    world = three()
    world.pause("a", 40)
    world.crash("c")
    world.run(42.5)
    assert state(world, "a", "c") is NodeState.RESTARTING
    world.start("d", seeds=("a",))
    world.run(2)

    assert world.shown("d") == ["web/a@a", "web/b@b"]
