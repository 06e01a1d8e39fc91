"""Stories of incarnations that run twice: restored snapshots, old copies of stores, full disks."""

from functools import partial

import pytest

from discoagent.core.effects import NameConflict, NodeState, Send
from discoagent.core.entry import ReplicaId
from discoagent.core.messages import Envelope, Hello, Probe, Refusal, RefusalKind
from discoagent.sim import Knobs, Profile, Restore, World
from discoagent.sim.model import members_of
from tests.sim.worlds import Interference, everywhere, state, three, told

pytestmark = pytest.mark.thorough


def show_only(world: World, node: str, *entries: str) -> None:
    """Demand that the other nodes show exactly these entries of a node within ten seconds."""
    wanted = [f"{entry}@{node}" for entry in entries]

    def agree() -> bool:
        others = (world.shown(name) for name in world.names if name != node)
        return all([it for it in shown if it.endswith(f"@{node}")] == wanted for shown in others)

    world.until(agree, within=10)
    world.settle()
    assert agree()


@pytest.mark.parametrize("seconds", [0.5, 5.0, 60.0])
def test_a_restored_snapshot(seconds: float) -> None:
    """Entries from after the snapshot are removed, those that ended since are shown again."""
    world = three()
    world.register("b", "db", "ends")
    world.run(1)
    image = world.snapshot("b")
    world.withdraw("b", "db", "ends")
    world.register("b", "db", "later")
    world.run(seconds)
    world.roll_back("b", image)

    show_only(world, "b", "db/ends", "web/b")


@pytest.mark.parametrize("seconds", [0.0, 1.0, 8.0])
def test_a_restored_snapshot_of_a_node_that_has_left(seconds: float) -> None:
    """Its incarnation can never return: the agent takes a higher one."""
    world = three()
    image = world.snapshot("b")
    world.leave("b")
    world.run(seconds + 0.5)
    assert state(world, "a", "b") is NodeState.LEFT
    world.roll_back("b", image)

    show_only(world, "b", "web/b")


def test_a_snapshot_that_is_restored_again_and_again() -> None:
    """Each time the agent runs for a moment only."""
    world = three()
    former = world.replica("b").id
    image = world.snapshot("b")
    for number in range(6):
        world.register("b", "db", f"{number}")
        world.run(1.5)
        world.roll_back("b", image)

    show_only(world, "b", "web/b")
    assert world.replica("b").id != former


def test_a_chain_that_is_fetched_again_does_not_replay_its_past():
    """The restored agent makes another step with the same clock, so only its hash differs."""
    world = three(profile=Profile(knobs=Knobs(chunk_bytes=200, chunks=1)))
    world.register("b", "db", "ended")
    world.run(1)
    world.withdraw("b", "db", "ended")
    world.run(1)
    image = world.snapshot("b")
    world.register("b", "db", "undone")
    world.run(0.05)
    before = len(world.events("a"))
    world.roll_back("b", image)
    world.register("b", "db", "instead")

    show_only(world, "b", "db/instead", "web/b")
    assert world.replica("a").counters["chain-hash"] == 1
    assert {it[1] for it in told(world, "a")[before:]} == {"undone@b", "instead@b"}


def test_a_snapshot_from_before_the_node_met_its_peers():
    """Without seeds, it learns of them only when they have set it down and greet it."""
    world = World(1)
    world.start("b", seeds=())
    world.register("b", "web", "b")
    world.run(4)
    image = world.snapshot("b")
    world.start("a", seeds=("b",))
    world.run(40)
    world.roll_back("b", image)

    world.until(lambda: state(world, "a", "b") is NodeState.DOWN, within=20)
    show_only(world, "b", "web/b")


def test_a_snapshot_from_before_the_clients_returned() -> None:
    """The clients are part of the snapshot, too: each registers again after the restore."""
    world = three()
    world.back_up("b")
    world.register("b", "db", "later")
    world.crash("b")
    world.start("b", restore=Restore.OLD)
    image = world.snapshot("b")
    world.roll_back("b", image)
    world.run(1)

    assert "db/later@b" in world.shown("b")
    show_only(world, "b", "db/later", "web/b")


def test_an_older_copy_of_a_store() -> None:
    """The first Welcome shows that entries are missing: the agent waits for their clients."""
    world = three()
    world.back_up("b")
    world.register("b", "db", "later")
    world.run(1)
    before = len(world.events("a"))
    world.crash("b")
    world.run(2)
    world.start("b", restore=Restore.OLD)

    show_only(world, "b", "db/later", "web/b")
    assert told(world, "a")[before:] == []


@pytest.mark.parametrize("end", ["crash", "stop", "leave", "power_off"])
def test_a_full_disk_yields_the_same_incarnation_again(end: str) -> None:
    """Its store has a number ahead of the clock, and cannot take the next one."""
    world = three(profile=Profile(full_disks=True))
    former = world.replica("b").id
    getattr(world, end)("b")
    world.run(2)
    world.start("b")
    assert world.replica("b").id == former
    world.register("b", "db", "new")

    world.until(partial(everywhere, world, "abc", "db/new@b"), within=10)
    world.settle()
    assert world.replica("b").id != former


@pytest.mark.parametrize("memory", [False, True], ids=["disk", "memory"])
@pytest.mark.parametrize("configured", [False, True], ids=["chosen", "configured"])
def test_a_clone_ends_and_its_original_stays(memory: bool, configured: bool) -> None:
    """The agent chooses its address, or `advertise` names that of the original."""
    world = three(profile=Profile(stale_addresses=2.0))
    if configured:
        world.hosts["b"].advertise = world.hosts["b"].endpoint
    before = len(world.events("a"))
    clone = world.hosts[world.clone("b", memory=memory, seeds=("a",))]

    world.until(lambda: clone.name_refused, within=15)
    world.settle()
    assert world.hosts["b"].running
    assert world.events("a")[before:] == []


@pytest.mark.parametrize("keys", [False, True], ids=["insecure", "keyed"])
def test_a_clone_on_the_other_side_of_a_split(keys: bool) -> None:
    """Each of the two has peers that accept it, and reaches only these. The lower one ends."""
    world = World(1, Profile(keys=keys))
    world.start("a", seeds=())
    world.start("c", seeds=())
    world.start("b", seeds=("a",))
    world.run(5)
    clone = world.clone("b", seeds=("c",))
    world.register(clone, "web", "clone")
    world.run(5)
    world.partition({"b"}, {"c"})
    world.partition({clone}, {"a"})
    world.hosts["a"].seeds = (world.seed_of("c"),)

    world.until(lambda: world.hosts["b"].name_refused, within=20)
    world.settle()
    assert world.shown("a") == ["web/clone@b"]


@pytest.mark.parametrize("keys", [False, True])
def test_a_clone_with_the_same_incarnation(keys: bool) -> None:
    """Both draw the same random number for it, and each has a peer that accepts it."""
    world = World(1, Profile(keys=keys, full_disks=True))
    for name in "abc":
        world.start(name, seeds=())
    world.run(5)
    world.stop("b")
    clone = world.clone("b", seeds=("c",))
    world.start("b", seeds=("a",))
    world.register(clone, "web", "clone")
    world.run(5)
    assert world.replica("b").id == world.replica(clone).id
    world.partition({"b"}, {"c"})
    world.partition({clone}, {"a"})
    world.hosts["a"].seeds = (world.seed_of("c"),)

    world.until(lambda: world.hosts[clone].name_refused or world.hosts["b"].name_refused, within=30)
    world.settle()
    assert world.shown("a") == world.shown("c")


@pytest.mark.parametrize("ahead", ["b", "b-clone"])
def test_a_clone_with_the_same_incarnation_that_only_answers(ahead):
    """It has no reason to send a Hello, and no peer subscribes to its heartbeats."""
    world = World(1, Profile(keys=True, full_disks=True))
    for name in "ab":
        world.start(name, seeds=())
    world.run(5)
    world.stop("b")
    clone = world.clone("b", seeds=())
    world.start("b", seeds=("a",))
    for number in range(3):
        world.register(ahead, "web", f"i{number}")
    world.run(5)
    assert world.replica("b").id == world.replica(clone).id
    world.crash("a")
    world.start("new", seeds=(clone,))
    world.run(5)

    world.hosts["new"].seeds = (world.seed_of("b"),)

    world.until(lambda: world.hosts[clone].name_refused or world.hosts["b"].name_refused, within=30)


@pytest.mark.parametrize("full_disks", [False, True], ids=["higher", "same"])
def test_a_suspect_that_answers_keeps_its_name_against_a_clone(full_disks):
    """Its state changes only at the next tick, but the clone's Hello is answered at once."""
    world = World(1, Profile(full_disks=full_disks))
    world.start("a")
    world.start("b")
    world.run(5)
    world.cut("b", "a")
    peer = members_of(world.replica("a")).peers["b"]
    world.until(lambda: world.hosts["a"].clock() - peer.liveness.alive_at > 1.5, within=2)
    clone = world.hosts[world.clone("b", seeds=("a",))]
    world.until(lambda: peer.state is NodeState.SUSPECT, within=2)
    world.heal()

    world.until(lambda: clone.name_refused, within=15)
    world.settle()
    assert world.hosts["b"].running


def with_a_clone_that_has_ended(*, probe_is_lost):
    """Freeze b, and run a clone of it for a moment. Its Hello waits at a for b's answer."""
    world = three(names="ab")
    if probe_is_lost:
        Interference(world).keep("a", "b", lambda it: isinstance(it, Probe))
    else:
        world.pause("b", 3.4)
    clone = world.clone("b", seeds=("a",))
    world.run(0.4)
    world.hosts[clone].dark = True
    world.crash(clone)
    return world


@pytest.mark.parametrize("probe_is_lost", [False, True])
def test_a_late_answer_does_not_give_the_name_to_a_clone_that_has_ended(probe_is_lost):
    world = with_a_clone_that_has_ended(probe_is_lost=probe_is_lost)
    original, before = world.replica("b").id, len(world.events("a"))
    if probe_is_lost:
        world.run(60)
        world.pause("b", 4.0)

    world.run(20)

    assert world.replica("a").peer("b").replica == original
    assert told(world, "a")[before:] == []


def test_the_same_incarnation_at_a_new_address():
    """Reports of the new address must not keep it alive at the old one, where nothing answers."""
    world = World(1, Profile(keys=True, full_disks=True))
    world.start("c")
    world.start("b")
    world.run(5)
    first = world.replica("b").id
    world.pause("c", 20)
    world.crash("b")
    world.move("b")
    world.start("a", seeds=())
    world.start("b", seeds=("a",))
    assert world.replica("b").id == first
    world.register("b", "web", "moved")
    world.hosts["c"].seeds = (world.seed_of("b"), world.seed_of("a"))
    world.run(21)
    world.hosts["c"].seeds = ()  # from now on only reports lead to the new address

    world.settle()
    assert world.replica("c").reached()[world.hosts["b"].endpoint] == "b"
    assert world.shown("c") == ["web/moved@b"]


def test_a_clone_that_is_a_seed_of_its_peers() -> None:
    """They greet it, but do not accept it: that is no reason to go on running."""
    world = three()
    clone = world.hosts[world.clone("b", seeds=())]
    world.hosts["a"].seeds = (clone.seed,)

    world.until(lambda: clone.name_refused, within=30)
    world.settle()


def test_a_namesake_with_another_key_ends_no_agent() -> None:
    """Any member could pose as one. Each side goes on with the node that it knew first."""
    world = World(1)
    world.start("a", seeds=())
    world.start("c", seeds=())
    world.start("b", seeds=("a",))
    world.run(5)
    world.hosts[world.clone("b", seeds=("c",))].key = "another key"
    world.run(5)
    world.hosts["a"].seeds = (world.seed_of("c"),)
    world.run(40)

    assert world.replica("b").counters["namesake"] > 0
    assert world.hosts["b"].running


def test_a_host_and_its_clone_without_peers_refuse_each_other() -> None:
    """Only the newer one ends."""
    world = World(1)
    world.start("a", seeds=("a-clone", "gone"))
    world.run(1.9)
    clone = world.hosts[world.clone("a", seeds=("a", "gone"))]
    world.run(15)

    assert (world.hosts["a"].running, clone.name_refused) == (True, True)


def lone_original_greets_its_clone():
    """Return a world, its host `a`, and a new clone of it that has no seeds."""
    world = World(1)
    world.start("a", seeds=("a-clone",))
    world.run(5)
    return world, world.hosts["a"], world.hosts[world.clone("a", seeds=())]


@pytest.mark.parametrize("has_same_key", [True, False])
def test_a_clone_ends_although_its_lone_original_has_greeted_first(has_same_key):
    world, original, clone = lone_original_greets_its_clone()
    clone.key = clone.key if has_same_key else "another key"
    world.run(6)
    clone.seeds = (world.seed_of("a"),)
    world.run(30)

    assert (original.running, clone.name_refused) == (True, True)


def test_a_lone_original_ends_if_its_clone_never_greets_it():
    world, original, clone = lone_original_greets_its_clone()
    world.run(12)
    assert original.running
    world.until(lambda: original.name_refused, within=20)

    assert clone.running


def test_a_clone_without_peers_ends_once_its_original_has_joined():
    """The clone is the older one, so the original's first Hello had the worse claim."""
    world = three(names="ab")
    world.stop("b")
    clone = world.clone("b", seeds=("b",))
    world.partition({clone}, {"a"})
    world.run(0.1)
    world.start("b", seeds=(clone, "a"))

    world.until(lambda: world.hosts[clone].name_refused, within=30)
    world.settle()
    assert world.shown("a") == ["web/a@a", "web/b@b"]


def test_only_the_advertised_endpoint_can_show_a_namesake_there() -> None:
    """A member may guess the number of our Hello, and answer it over one of its own connections."""
    world = three()
    replica, now = world.replica("a"), world.hosts["a"].clock()
    (hello,) = (it.message for it in replica.verify_endpoint(now) if isinstance(it, Send))
    assert isinstance(hello, Hello)
    refusal = Envelope(Refusal(hello.number, RefusalKind.NAME, "sim", ""), ReplicaId("a", 1))

    assert replica.receive(refusal._replace(key="key of b"), now) == []
    assert replica.receive(refusal._replace(via=("b:7000",)), now) == []
    assert isinstance(replica.receive(refusal._replace(via=("a:7000",)), now)[-1], NameConflict)
