"""No sickness makes the balancer clearly worse than a random choice by weight."""

import math
from statistics import fmean

import pytest

from tests.adapters.fleets import CALLERS, ONSET, SICKNESSES, World, generate, simulate
from tests.benchmarks.kit.report import quantile
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

RECOVERY_SECONDS = 3


def is_clearly_more(ours, theirs):
    """Compare how often something is true: by a tenth, 2 points and three standard errors more."""
    if not ours or not theirs:
        return False
    both = fmean(ours + theirs)
    error = math.sqrt(both * (1 - both) * (1 / len(ours) + 1 / len(theirs)))
    return fmean(ours) > 1.1 * fmean(theirs) + 0.02 + 3 * error


def overruns_the_rest(world):
    """The guide's exception: the others have no room for the calls of those that are avoided."""
    healthy = 1 - sum(world.weights[it] for it in world.sick) / sum(world.weights)
    is_avoided = world.sickness not in ("302", "404", "often 429")
    is_uneven = healthy > 0 or world.sickness in ("slow", "overload")
    return is_avoided and is_uneven and 0.9 * healthy < world.load


def shows_a_common_outage(world):
    """The guide's exception: a caller that waits for each call meets only some of the instances."""
    waits = not world.rate and world.sickness in ("dropped", "often hangs")
    return len(world.sick) == len(world.weights) and not waits


def faults(world):
    """Yield each way in which the balancer is clearly worse in this world."""
    runs = simulate(world, balance=True), simulate(world, balance=False)
    end = ONSET + world.lasts
    phases = {
        "before": (0, ONSET),
        "during": (ONSET, end),
        "after": (end + RECOVERY_SECONDS, math.inf),
    }
    harms = {
        "bad": lambda it: not it.is_good,
        "bad or late": lambda it: not it.is_good or it.seconds > 4 * world.seconds,
    }
    if overruns_the_rest(world):  # all calls are then late
        del phases["after"], harms["bad or late"]
        if world.timeout <= 1 or world.sickness == "stalls":  # a full queue loses more of them
            del phases["during"]
    for phase, (first, last) in phases.items():
        calls = [[it for it in run if first <= it.began < last] for run in runs]
        for name, harm in harms.items():
            ours, theirs = (list(map(harm, it)) for it in calls)
            if is_clearly_more(ours, theirs):
                yield f"{phase}: {fmean(ours):.0%} are {name}, at random {fmean(theirs):.0%}"
        if phase == "after" and shows_a_common_outage(world) and not world.has_near:
            yield from lost_shares(world, calls)


def lost_shares(world, calls):
    for port in world.sick:
        ours, theirs = ([it.port == port for it in run] for run in calls)
        if is_clearly_more(theirs, ours):
            yield f"after: i{port} gets {fmean(ours):.0%}, at random {fmean(theirs):.0%}"


@pytest.mark.release_only
@pytest.mark.parametrize("seeds", [range(1), in_soak(range(1, 60))], ids=str)
@pytest.mark.parametrize("callers", CALLERS)
@pytest.mark.parametrize("sickness", SICKNESSES)
def test_generated_worlds(sickness, callers, seeds):
    for seed in seeds:
        world = generate(seed, sickness, callers)
        assert not list(faults(world)), world


FOUR = {"weights": (1, 1, 1, 1), "sick": (0, 1, 2, 3)}
RARE = {
    "a canary refuses": World("404", weights=(1, 19), rate=200),
    "most answers are refusals": World("often 429", rate=200),
    "the quickest hangs": World("hangs", has_near=True, timeout=30),
    "the quickest often hangs": World("often hangs", has_near=True, timeout=30, rate=200),
    "all stall and are cancelled": World("stalls", cancels=True, rate=None, seconds=0.05, **FOUR),
    "all are cut off": World("dropped", **FOUR),
}


@pytest.mark.parametrize("name", RARE)
def test_worlds_that_are_seldom_generated(name):
    for seed in range(3):
        assert not list(faults(RARE[name]._replace(seed=seed))), seed


@pytest.mark.release_only
@pytest.mark.parametrize("callers", [*CALLERS, 200])
def test_callers_near_the_capacity_do_not_stampede(callers):
    busy = {"rate": 194, "seconds": 0.05, "load": 0.98, "is_steady": False}
    world = World("overload", callers, weights=(1,) * 10, sick=(), lasts=80, **busy)
    runs = simulate(world, balance=True), simulate(world, balance=False)
    errors, random_errors = (sum(not it.is_good for it in run) for run in runs)
    p99, random_p99 = (quantile([it.seconds for it in run], 0.99) for run in runs)

    assert errors < random_errors + math.sqrt(random_errors)  # a standard deviation, for chance
    assert p99 < 1.02 * random_p99
