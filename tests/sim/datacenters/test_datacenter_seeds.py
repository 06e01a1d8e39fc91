"""Random worlds of several datacenters."""

import os
import subprocess
import sys

import pytest

from discoagent.datacenters import exporter, limits
from discoagent.datacenters.merge import MergedTable
from discoagent.datacenters.table import Table
from discoagent.datacenters.view import View
from discoagent.sim.__main__ import main
from discoagent.sim.datacenters import checks
from discoagent.sim.datacenters.chaos import cause_chaos, run_seed
from discoagent.sim.datacenters.profile import BUSY_SEEDS, FAR_SEEDS, Failing, WanProfile
from discoagent.sim.datacenters.world import Datacenters
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

REPLAYED = """
from discoagent.sim.datacenters.chaos import Failing, run_seed
print(run_seed(1, Failing.ALL).digest)
"""


def failures(reports) -> list[tuple[int, str]]:
    return [(report.seed, str(report.failure)) for report in reports if report.failure]


@pytest.mark.parametrize(("failing", "worlds"), [(Failing.ONE, 6), (Failing.ALL, 4)])
def test_no_check_fails(failing: Failing, worlds: int) -> None:
    reports = [run_seed(seed, failing) for seed in range(worlds)]

    assert failures(reports) == []
    assert sum(report.events for report in reports) > 10 * worlds
    assert any(report.sent.get("pages") for report in reports)


@pytest.mark.soak
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize(
    ("failing", "first"),
    [(Failing.ONE, first) for first in range(0, 1_000, 100)]
    + [(Failing.ALL, first) for first in range(0, 500, 100)],
)
def test_fifteen_hundred_worlds(failing: Failing, first: int) -> None:
    assert failures(run_seed(seed, failing) for seed in range(first, first + 100)) == []


@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("failing", Failing)
@pytest.mark.parametrize("worlds", [1, in_soak(50)])
def test_far_and_narrow_worlds(failing: Failing, worlds: int) -> None:
    assert failures(run_seed(FAR_SEEDS + it, failing) for it in range(worlds)) == []


@pytest.mark.soak
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("failing", Failing)
def test_worlds_with_more_busy_views_than_a_window_holds(failing: Failing) -> None:
    assert failures(run_seed(BUSY_SEEDS + it, failing) for it in range(25)) == []


@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("failing", Failing)
@pytest.mark.parametrize("worlds", [1, in_soak(50)])
def test_worlds_whose_views_are_built_in_parts(failing: Failing, worlds: int, monkeypatch) -> None:
    monkeypatch.setattr(limits, "SLICE_ENTRIES", 1)
    monkeypatch.setattr(limits, "TICK_CLOCKS", 4)
    monkeypatch.setattr(exporter, "NAMES_AT_ONCE", 1)
    withheld, release = set(), Table.release

    def noting(table):
        if table.is_withheld:
            withheld.add(type(table))
        release(table)

    monkeypatch.setattr(Table, "release", noting)

    assert failures(run_seed(seed, failing) for seed in range(worlds)) == []
    assert withheld == {Table, View}


def test_one_at_a_time_always_leaves_a_healthy_path() -> None:
    """So the promises that depend on one are checked throughout."""
    world = Datacenters(
        1, WanProfile(failing=Failing.ONE, seconds=40, gateway_faults=1, thorough=False)
    )
    east, west = world.sites.values()
    paths, faulty = [], set()

    def look() -> None:
        paths.append(checks.has_healthy_path(east.agents["a"], west))
        faulty.update(str(it) for it in world.agents if not checks.is_healthy(it))
        world.at(0.1, look)

    world.at(checks.RECOVERY + 0.5, look)
    cause_chaos(world)

    assert all(paths)
    assert len(faulty) > 2


@pytest.mark.release_only
def test_a_trace_depends_on_its_seed_alone() -> None:
    """Not on how a process hashes strings."""
    environment = {**os.environ, "PYTHONHASHSEED": "1"}
    other = subprocess.check_output([sys.executable, "-c", REPLAYED], env=environment, text=True)

    assert other.strip() == run_seed(1, Failing.ALL).digest


@pytest.mark.release_only
def test_the_short_way_of_a_refresh_has_the_result_of_the_long_one(monkeypatch) -> None:
    short = run_seed(1, Failing.ALL).digest
    monkeypatch.setattr(View, "_all_count_as_before", lambda _: False)

    assert run_seed(1, Failing.ALL).digest == short


def test_a_failure_shows_how_to_repeat_it(capsys, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MergedTable, "merge", lambda *_: None)

    assert main(["--seed", "3", "--datacenters", "one"]) == 1
    log = capsys.readouterr().out
    assert " -> east/g2: Tell snapshot " in log
    assert "seed 3 failed: changes arrive in time at east/" in log
    assert "\nreplay: discoctl sim --seed 3 --datacenters one\n" in log
