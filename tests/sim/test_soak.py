"""The simulator's full figures: ten thousand worlds, a thousand nodes, thirty days."""

import pytest

from discoagent.sim import Profile, World
from discoagent.sim.chaos import run_seed
from discoagent.sim.checks import agreement
from discoagent.sim.profile import CROWDS
from tests.benchmarks.traffic import bytes_per_second
from tests.sim.survey import WORLDS, noticed
from tests.sim.test_silence import cut_off
from tests.sim.worlds import many, no_event_within

pytestmark = pytest.mark.thorough

DAY = 24 * 3_600.0


@pytest.mark.soak
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("first", range(0, 10_000, 500))
def test_ten_thousand_worlds(first: int) -> None:
    """No check fails in any of them."""
    reports = (run_seed(seed) for seed in range(first, first + 500))

    assert [(it.seed, str(it.failure)) for it in reports if it.failure] == []


@pytest.mark.soak
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("first", range(CROWDS, CROWDS + 300, 20))
def test_three_hundred_crowds(first: int) -> None:
    """No check fails in clusters of up to 120 nodes."""
    reports = (run_seed(seed) for seed in range(first, first + 20))

    assert [(it.seed, str(it.failure)) for it in reports if it.failure] == []


@pytest.mark.soak
@pytest.mark.timeout(3_600)
def test_a_thousand_nodes() -> None:
    """Ten services each, under changes, restarts, loss and splits: they agree within 5 s."""
    report = run_seed(
        1,
        profile=Profile.asked(
            nodes=1_000, services=10, seconds=8, loss=0.05, partition=5, churn=20, restart=3
        ),
    )

    assert report.failure is None
    assert report.agreement <= 5


@pytest.mark.soak
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize(("nodes", "unheard"), [(37, 17), (61, 29), (121, 59), (621, 300)])
def test_a_cut_shared_by_neighbours(nodes: int, unheard: int) -> None:
    """One node is cut off from nearly half of a cluster, and no agent takes another one down."""
    world = many(nodes)
    cut_off(world, world.names[-1], 0, unheard)

    no_event_within(world, 20)


@pytest.mark.soak
@pytest.mark.timeout(3_600)
def test_a_split_of_thirty_days() -> None:
    """Both sides forgot each other on the first day; they agree as soon as after a short one."""
    world = World(1)
    for name in "ab":
        world.start(name)
        world.register(name, "web", name)
    world.run(5)
    world.partition({"a"}, {"b"})
    for _ in range(30):
        world.run(DAY)
        assert world.shown("b") == ["web/b@b"]
    world.register("a", "db", "new")
    world.heal()

    assert world.until(lambda: agreement(world) is None, within=5) < 5
    assert world.shown("b") == ["db/new@a", "web/a@a", "web/b@b"]
    world.settle()


@pytest.mark.soak
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("name", WORLDS)
def test_random_worlds_find_the_deliberate_bugs(name: str) -> None:
    """The seed and the check are those at the mutant. `python -m tests.sim` finds new ones."""
    seed, check = WORLDS[name]

    assert noticed(name, [seed]) == (seed, check)


@pytest.mark.release_only
def test_traffic_grows_with_the_number_of_peers_only() -> None:
    """By the bytes of a heartbeat for each of them, 60 without its topic, about once a second."""
    few, many = bytes_per_second(10), bytes_per_second(30)

    assert 58 < (many - few) / 20 < 68
